//! Concurrent locks of a session. Their writes share transactions but stay independent.

use std::assert_matches;
use std::collections::HashSet;
use std::time::Duration;

use futures::future::join_all;
use leasehold_core::backend::{
    BackendErrorKind, EnqueueOutcome, EnqueueStatus, LockBackend, SessionOptions, WithdrawOutcome,
};
use leasehold_core::config::Namespace;
use leasehold_fixtures::batches::{Batches, LOCKS, Lock, send_batch};
use leasehold_fixtures::servers::{ServerOptions, ZooKeeperCluster, ZooKeeperServer};
use leasehold_fixtures::until;
use leasehold_testkit::TEST_TIMEOUT;
use leasehold_testkit::proxy::Proxy;
use leasehold_zookeeper::ZooKeeperBackend;
use tokio::sync::{OnceCell, oneshot};
use zookeeper_client::Client;

use crate::fixture::*;
use crate::request_log::Request::{BatchedRead, Delete, Transaction};
use crate::request_log::{Request, RequestLog};

/// The longest TTL that the servers grant.
const LONG_TTL: Duration = Duration::from_secs(60);

/// Returns the endpoint of a shared server that leaves empty directories alone.
async fn endpoint() -> String {
    static SERVER: OnceCell<ZooKeeperServer> = OnceCell::const_new();
    let options = ServerOptions::default().container_check_interval(Duration::from_hours(24));
    SERVER.get_or_init(|| ZooKeeperServer::start(options)).await.endpoint()
}

/// A session whose requests are recorded.
struct Setup {
    ns: Namespace,
    log: RequestLog,
    batches: Batches,
}

impl Setup {
    async fn new() -> Self {
        Self::on(endpoint().await).await
    }

    async fn on(endpoint: String) -> Self {
        let ns = namespace();
        let log = RequestLog::start(endpoint).await;
        let options = SessionOptions { ttl: LONG_TTL, request_timeout: TEST_TIMEOUT, ..options(&ns) };
        let session = open_with(&log.endpoint, options).await;
        Self { batches: Batches::new(session, ns.clone()).await, ns, log }
    }

    /// Returns the writes and batched reads since the last call.
    fn take_requests(&self) -> Vec<Request> {
        let mut requests = self.log.take();
        requests.retain(|request| matches!(request, Transaction | Delete | BatchedRead));
        requests
    }

    /// Waits for the next transaction, and holds it up until the result is dropped.
    async fn hold_transaction(&self) -> oneshot::Sender<()> {
        self.log.take();
        let held = self.log.hold_next(Transaction);
        until(async || self.log.take().contains(&Transaction)).await;
        held
    }

    /// Returns locks whose directories another session has created.
    async fn used_locks(&self, count: usize) -> Vec<Lock> {
        let other = open(&endpoint().await, &self.ns).await;
        let locks: Vec<_> = (0..count).map(|_| self.batches.new_lock()).collect();
        let use_once = async |lock: &Lock| {
            let rival = Lock { queue: other.queue(&lock.path), ..self.batches.rival_of(lock) };
            rival.enqueue().await;
            rival.withdraw(EnqueueStatus::Confirmed).await;
        };
        join_all(locks.iter().map(use_once)).await;
        locks
    }

    /// Lets all the enqueues wait for a batch, and returns the requests that they then take.
    async fn requests_to_enqueue(&self, locks: &[Lock]) -> Vec<Request> {
        let busy = self.batches.saturate().await;
        self.requests_after(busy, locks).await
    }

    async fn requests_after(&self, busy: impl Sized, locks: &[Lock]) -> Vec<Request> {
        self.log.take();
        let enqueues: Vec<_> = locks.iter().map(Lock::start_enqueue).collect();
        drop(busy);

        let outcomes = soon(join_all(enqueues)).await;
        let requests = self.take_requests();
        for (lock, outcome) in locks.iter().zip(outcomes) {
            assert_eq!(lock.stored().await, [(lock.entry.attempt, placed(outcome.unwrap()))]);
        }
        requests
    }

    /// Makes writes wait for a batch, in a session that has only seen existing directories lately.
    async fn saturate_after_used_locks(&self) -> impl Sized {
        let used = self.used_locks(300).await;
        join_all(used.iter().map(Lock::enqueue)).await;

        let busy: Vec<_> =
            used[..8].iter().map(|lock| lock.start_withdrawal(EnqueueStatus::Confirmed)).collect();
        used[8].stored().await;
        busy
    }
}

#[tokio::test]
async fn new_and_used_names_share_a_transaction_after_one_read() {
    let setup = Setup::new().await;
    let mut locks = setup.used_locks(LOCKS).await;
    locks.extend(setup.batches.new_locks());

    assert_eq!(setup.requests_to_enqueue(&locks).await, [BatchedRead, Transaction]);

    let busy = setup.batches.saturate().await;
    setup.log.take();
    let withdrawals: Vec<_> =
        locks.iter().map(|lock| lock.start_withdrawal(EnqueueStatus::Confirmed)).collect();
    drop(busy);
    for outcome in soon(join_all(withdrawals)).await {
        assert_eq!(outcome.unwrap(), WithdrawOutcome::Removed);
    }
    assert_eq!(setup.take_requests(), [Transaction]);
}

#[tokio::test]
async fn a_batch_skips_the_read_after_many_new_names() {
    let setup = Setup::new().await;
    let earlier: Vec<_> = (0..300).map(|_| setup.batches.new_lock()).collect();
    join_all(earlier.iter().map(Lock::enqueue)).await;

    assert_eq!(setup.requests_to_enqueue(&setup.batches.new_locks()).await, [Transaction]);
}

#[tokio::test]
async fn a_batch_skips_the_read_after_many_used_names() {
    let setup = Setup::new().await;
    let locks = setup.used_locks(LOCKS).await;
    let busy = setup.saturate_after_used_locks().await;

    assert_eq!(setup.requests_after(busy, &locks).await, [Transaction]);
}

#[tokio::test]
async fn an_unexpectedly_missing_directory_fails_no_enqueue() {
    let setup = Setup::new().await;
    let mut locks = setup.used_locks(LOCKS).await;
    locks.push(setup.batches.new_lock());
    let busy = setup.saturate_after_used_locks().await;

    let requests = setup.requests_after(busy, &locks).await;

    // The batch, each write on its own, and the new directory.
    assert_eq!(requests, vec![Transaction; 1 + locks.len() + 1]);
}

#[tokio::test]
async fn a_batch_never_writes_a_try_lock_to_a_busy_queue() {
    let setup = Setup::new().await;
    let other = open(&endpoint().await, &setup.ns).await;
    let outside = raw_client(&endpoint().await).await;
    let mut locks = setup.batches.new_locks();
    locks.iter_mut().for_each(|lock| lock.entry.only_if_free = true);
    let holder = Lock { queue: other.queue(&locks[0].path), ..setup.batches.rival_of(&locks[0]) };
    holder.enqueue().await;
    let directory = format!("/{}", holder.path);
    let before = outside.check_stat(&directory).await.unwrap();

    // After two new names, the session expects more of them and doesn't list their queues.
    setup.batches.new_lock().enqueue().await;
    let busy = setup.batches.saturate().await;
    let attempts: Vec<_> = locks.iter().map(Lock::start_enqueue).collect();
    drop(busy);

    let mut outcomes = soon(join_all(attempts)).await.into_iter().map(Result::unwrap);
    assert_matches!(outcomes.next(), Some(EnqueueOutcome::Busy));
    assert!(outcomes.all(|outcome| matches!(outcome, EnqueueOutcome::Placed { .. })));
    assert_eq!(outside.check_stat(&directory).await.unwrap(), before);
}

#[tokio::test]
async fn a_handoff_does_not_wait_for_a_batch() {
    let setup = Setup::new().await;
    let holder = setup.batches.new_lock();
    let waiter = setup.batches.rival_of(&holder);
    holder.enqueue().await;
    let order = waiter.enqueue().await;

    let _busy = setup.batches.saturate().await;
    holder.withdraw(EnqueueStatus::Confirmed).await;

    assert_eq!(waiter.stored().await, [(waiter.entry.attempt, order)]);
}

#[tokio::test]
async fn later_calls_do_not_overtake_one_that_waits_for_a_batch() {
    let setup = Setup::new().await;
    let other = open(&endpoint().await, &setup.ns).await;
    setup.batches.assert_later_calls_stay_behind(&*other).await;
}

#[tokio::test]
async fn try_lock_does_not_overtake_a_release_that_waits_for_a_batch() {
    let setup = Setup::new().await;
    setup.batches.assert_try_lock_stays_behind_a_release().await;
}

#[tokio::test]
async fn a_missing_entry_fails_no_other_withdrawal() {
    let setup = Setup::new().await;
    let other = open(&endpoint().await, &setup.ns).await;
    setup.batches.assert_withdrawals_are_independent(&*other).await;
}

#[tokio::test]
async fn enqueues_can_be_cancelled_before_and_during_their_batch() {
    let setup = Setup::new().await;
    setup.batches.assert_waiting_enqueues_can_be_cancelled().await;
    setup.batches.assert_sent_enqueues_can_be_cancelled(setup.hold_transaction()).await;
}

/// The batch has been formed by then, but is still reading its directories.
#[tokio::test]
async fn a_batch_leaves_out_attempts_that_were_just_cancelled_or_withdrawn() {
    let setup = Setup::new().await;
    let outside = raw_client(&endpoint().await).await;
    let locks = setup.batches.new_locks();
    let busy = setup.batches.saturate().await;
    let mut enqueues: Vec<_> = locks.iter().map(Lock::start_enqueue).collect();
    let held = setup.log.hold_next(BatchedRead);
    send_batch(busy, until(async || setup.log.take().contains(&BatchedRead))).await;

    drop(enqueues.remove(0));
    let withdrawal = locks[1].start_withdrawal(EnqueueStatus::Unknown);
    drop(held);

    let mut outcomes = soon(join_all(enqueues)).await.into_iter();
    assert_eq!(kind(outcomes.next().unwrap()), BackendErrorKind::Withdrawn);
    assert!(outcomes.all(|outcome| outcome.is_ok()));
    assert_eq!(soon(withdrawal).await.unwrap(), WithdrawOutcome::NotFound);
    for lock in &locks[..2] {
        lock.stored().await;
        assert_eq!(outside.check_stat(&format!("/{}", lock.path)).await.unwrap(), None);
    }
}

/// The application's client outlives the session, so the server wouldn't delete a late entry.
#[tokio::test]
async fn closing_the_session_fails_the_enqueues_that_wait_for_a_batch() {
    let ns = namespace();
    let client = Client::connector().with_session_timeout(TTL).connect(&endpoint().await).await.unwrap();
    let backend = ZooKeeperBackend::from_client(client.clone()).tick(TICK);
    let session = backend.open_session(options(&ns)).await.unwrap();
    let other = open(&endpoint().await, &ns).await;

    Batches::new(session, ns).await.assert_closing_fails_waiting_enqueues(&*other).await;
}

#[tokio::test]
async fn a_batch_whose_reply_is_lost_is_applied_once() {
    let proxy = Proxy::start(&endpoint().await).await;
    let setup = Setup::on(proxy.endpoint()).await;
    let lose_reply = async || {
        let held = setup.hold_transaction().await;
        let before = proxy.counts().swallowed_bytes;
        proxy.drop_replies();
        drop(held);

        // A batch's reply has at least a 9-byte header per write, unlike that of a renewal.
        proxy.wait_until(|counts| counts.swallowed_bytes > before + 9 * LOCKS).await;
        proxy.heal();
    };

    let locks = setup.batches.new_locks();
    let failures = setup.batches.assert_enqueues_survive(&locks, lose_reply()).await;
    assert_eq!(failures, LOCKS);

    let failures = setup.batches.assert_withdrawals_survive(&locks, lose_reply()).await;
    assert_eq!(failures, LOCKS);
}

#[tokio::test]
async fn a_batch_is_applied_once_despite_a_failover() {
    let cluster = ZooKeeperCluster::start(ServerOptions::default()).await;
    let follower = (cluster.leader().await + 1) % 3;
    let proxy = Proxy::start(&cluster.node(follower).endpoint()).await;
    let setup = Setup::on(proxy.endpoint()).await;
    let fail_over = async || {
        let held = setup.hold_transaction().await;
        let leader = cluster.node(cluster.leader().await);
        let before = proxy.counts().request_bytes;
        leader.pause();
        drop(held);

        proxy.wait_until(|counts| counts.request_bytes > before).await;
        leader.kill().await;
        leader.restart().await;
        cluster.ready().await;
    };

    let locks = setup.batches.new_locks();
    setup.batches.assert_enqueues_survive(&locks, fail_over()).await;
    setup.batches.assert_withdrawals_survive(&locks, fail_over()).await;
}

#[tokio::test]
async fn a_session_that_fills_up_during_a_burst_keeps_the_entries_that_fit() {
    let setup = Setup::new().await;
    let outside = raw_client(&endpoint().await).await;
    let with_long_name = |number: usize| {
        let path = lock(&setup.ns, &format!("{number:0>250}"));
        Lock { queue: setup.batches.session.queue(&path), path, ..setup.batches.new_lock() }
    };
    let locks: Vec<_> = (0..800).map(with_long_name).collect();

    let outcomes = soon(join_all(locks.iter().map(|lock| lock.queue.enqueue(lock.entry.clone())))).await;

    let (placed, refused): (Vec<_>, Vec<_>) =
        locks.iter().zip(outcomes).partition(|(_, outcome)| outcome.is_ok());
    let directories = outside.list_children(&format!("/{}/locks", setup.ns.as_str())).await.unwrap();
    assert_eq!(directories.iter().filter(|name| name.len() == 250).count(), placed.len());
    assert!(!refused.is_empty());

    // Releasing makes room for the others.
    join_all(placed.iter().map(|(lock, _)| lock.withdraw(EnqueueStatus::Confirmed))).await;
    for (lock, outcome) in refused {
        assert_eq!(kind(outcome), BackendErrorKind::SessionFull);
        lock.enqueue().await;
    }
}

/// The server would close the connection on a larger request, which fails the whole batch.
#[tokio::test]
async fn batches_stay_below_a_lowered_request_limit() {
    let server = ZooKeeperServer::start(ServerOptions::default().arg("-Djute.maxbuffer=17000")).await;
    let setup = Setup::on(server.endpoint()).await;
    let mut locks: Vec<_> = (0..40).map(|_| setup.batches.new_lock()).collect();
    locks.iter_mut().for_each(|lock| lock.entry.value = vec![b'x'; 1_000].into());

    let orders = setup.batches.enqueue_together(&locks).await;

    let transactions = HashSet::<u64>::from_iter(orders).len();
    assert!((3..=5).contains(&transactions), "{transactions} transactions");
}

#[tokio::test]
async fn a_burst_takes_few_requests_with_any_share_of_new_names() {
    const BURST: usize = 1_000;
    for new_names in [0, BURST / 10, BURST] {
        let setup = Setup::new().await;
        let mut locks = setup.used_locks(BURST - new_names).await;
        for number in 0..new_names {
            locks.insert(number * (BURST / new_names), setup.batches.new_lock());
        }
        let busy = setup.batches.saturate().await;
        setup.log.take();

        let enqueues: Vec<_> = locks.iter().map(Lock::start_enqueue).collect();
        drop(busy);
        assert!(soon(join_all(enqueues)).await.iter().all(Result::is_ok));
        let withdrawals: Vec<_> =
            locks.iter().map(|lock| lock.start_withdrawal(EnqueueStatus::Confirmed)).collect();
        assert!(soon(join_all(withdrawals)).await.iter().all(Result::is_ok));

        let requests = setup.take_requests().len();
        assert!(requests < BURST / 8, "{requests} requests with {new_names} new names");
    }
}
