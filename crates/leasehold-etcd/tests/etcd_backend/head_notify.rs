//! Head notification: a waiter in a long queue is notified only when it reaches the head.

use std::assert_matches;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use etcd_client::{GetOptions, PutOptions};
use futures::future::maybe_done;
use futures::poll;
use leasehold_core::backend::{
    AttemptId, AttemptIds, BackendErrorKind, Mode, NewEntry, Queue, QueueScope, Session, UpdateEntry,
    UpdateEntryOutcome, WatchTarget,
};
use leasehold_core::{Coordinator, ErrorKind, OptionalExt};
use leasehold_etcd::{EtcdBackend, EtcdConfig};
use leasehold_fixtures::servers::{EtcdServer, Metrics, ServerOptions};
use leasehold_fixtures::{long_timeout_builder, spawn_lock, until};
use leasehold_testkit::conformance::record_behaviours;
use leasehold_testkit::soon;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::fixture::*;

/// Returns a backend that uses head notification for queues of any length.
fn head_notify_backend(endpoint: &str) -> EtcdBackend {
    EtcdBackend::new(EtcdConfig::new([endpoint]).with_replica_limit(0)).unwrap()
}

async fn head_notify_session(endpoint: &str) -> Arc<dyn Session> {
    open_with_long_timeouts(head_notify_backend(endpoint)).await
}

async fn head_notify_coordinator(endpoint: &str) -> Coordinator {
    long_timeout_builder(head_notify_backend(endpoint)).ttl(TTL).connect().await.unwrap()
}

/// Returns the key of an entry.
async fn key_of(server: &EtcdServer, attempt: AttemptId) -> String {
    let entries =
        admin(server).await.get(format!("{}/", lock("a")), Some(GetOptions::new().with_prefix())).await;
    let entries = entries.unwrap();
    let own = entries.kvs().iter().find(|kv| kv.value().starts_with(attempt.to_string().as_bytes()));
    own.unwrap().key_str().unwrap().to_owned()
}

/// A contender with its own queue handle, as in the engine.
struct Waiter {
    session: Arc<dyn Session>,
    queue: Arc<dyn Queue>,
    attempt: AttemptId,
}

impl Waiter {
    async fn enter(endpoint: &str) -> Self {
        Self::of(head_notify_session(endpoint).await, &AttemptIds::new().unwrap()).await
    }

    async fn of(session: Arc<dyn Session>, ids: &AttemptIds) -> Self {
        let queue = session.queue(&lock("a"));
        let attempt = enqueue(&*queue, ids).await;
        Self { session, queue, attempt }
    }

    async fn predecessor(&self) -> Option<AttemptId> {
        let mut seen = Vec::new();
        let visit =
            &mut |c: &leasehold_core::backend::Contenders| seen = c.iter().map(|c| c.attempt).collect();
        soon(self.queue.view(QueueScope::Own(self.attempt), visit)).await.unwrap();
        assert_eq!(seen.last(), Some(&self.attempt), "the waiter's view ends with its own entry");
        seen.len().checked_sub(2).map(|at| seen[at])
    }

    /// Waits until the entry has no predecessor, and returns the time taken.
    async fn wait_until_first(&self) -> Duration {
        let started = Instant::now();
        let first = async {
            while let Some(ahead) = self.predecessor().await {
                self.queue.wait(QueueScope::Own(self.attempt), entry_target(ahead)).await.unwrap();
            }
        };
        soon(first).await;
        started.elapsed()
    }

    fn notification_key(&self) -> String {
        format!("{}!notify-{:016x}", lock("a"), self.attempt.session_nonce())
    }

    /// Returns `true` if the server has a notification telling this waiter that it is first.
    async fn is_notified(&self, server: &EtcdServer) -> bool {
        let found = admin(server).await.get(self.notification_key(), None).await.unwrap();
        found.kvs().iter().any(|kv| kv.value().starts_with(self.attempt.to_string().as_bytes()))
    }

    async fn leave(&self) {
        withdraw(&*self.queue, self.attempt).await;
    }
}

/// Enqueues waiters in order, each with its own session.
async fn waiters<const N: usize>(server: &EtcdServer) -> [Waiter; N] {
    let mut waiters = Vec::new();
    for _ in 0..N {
        waiters.push(Waiter::enter(&server.endpoint()).await);
    }
    waiters.try_into().ok().unwrap()
}

/// The head notifies only the next waiter.
#[tokio::test]
async fn a_handoff_costs_one_transaction_and_one_event() {
    const WAITERS: usize = 24;
    let _cited = record_behaviours("etcd", &[71]);
    let server = EtcdServer::start(ServerOptions::default()).await;

    let mut waiters = Vec::new();
    for _ in 0..WAITERS {
        waiters.push(Waiter::enter(&server.endpoint()).await);
        waiters.last().unwrap().predecessor().await;
    }
    assert_eq!(waiters[0].predecessor().await, None);
    // Each session watches its own key and its notification key.
    until(async || watchers(&server).await == 2 * WAITERS).await;

    let events = |metrics: &Metrics| metrics.sum("etcd_debugging_mvcc_events_total") as usize;
    // Events from the setup are counted only when sent, so wait until the count settles.
    let mut before = server.metrics().await;
    loop {
        sleep(Duration::from_millis(100)).await;
        let now = server.metrics().await;
        if events(&std::mem::replace(&mut before, now)) == events(&before) {
            break;
        }
    }

    // The first holder must read the queue. Each notification then passes on a limited list of
    // successors.
    for pair in waiters.windows(2) {
        pair[0].leave().await;
        pair[1].wait_until_first().await;
    }

    let after = server.metrics().await;
    let counted = |method| received(&after, method) - received(&before, method);
    let listings = 1 + WAITERS / 16;
    assert!((WAITERS - 1..WAITERS + listings).contains(&counted("Txn")), "{} transactions", counted("Txn"));

    // On a busy machine, a waiter may wait long enough to also watch its predecessor.
    let watches = counted("Watch");
    let notified = events(&after) - events(&before);
    assert!(notified <= WAITERS - 1 + watches, "{notified} events, {watches} watches");
    assert!(counted("Range") <= renewals(&after) - renewals(&before) + 2 * watches + listings + 1);

    waiters[WAITERS - 1].leave().await;
    // The flag was deleted with the last waiter. Only per-session keys remain.
    let left = admin(&server).await.get(format!("{}!notify", lock("a")), None).await.unwrap();
    assert!(left.kvs().is_empty(), "{left:?}");
}

#[tokio::test]
#[ignore = "needs an idle machine"]
async fn the_next_waiter_detects_a_crashed_holder() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    let waiters = waiters::<4>(&server).await;
    assert_eq!(waiters[0].predecessor().await, None);
    revoke(&server, &*waiters[0].session).await;
    assert!(waiters[1].wait_until_first().await < Duration::from_secs(2));
    // A dead waiter in the middle of the queue has no effect yet.
    revoke(&server, &*waiters[2].session).await;
    let ahead = waiters[3].predecessor().await.unwrap();
    let mut waits = Box::pin(waiters[3].queue.wait(QueueScope::Own(waiters[3].attempt), entry_target(ahead)));
    assert!(timeout(Duration::from_millis(300), &mut waits).await.is_err());
    waiters[1].leave().await;
    soon(waits).await.unwrap();
    assert!(waiters[3].wait_until_first().await < Duration::from_secs(2));
}

#[tokio::test]
async fn entry_deleted_by_an_administrator_is_detected() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    let [a, b, c] = waiters(&server).await;
    assert_eq!((a.predecessor().await, b.predecessor().await), (None, Some(a.attempt)));
    let mut admin = admin(&server).await;
    let a_key = key_of(&server, a.attempt).await;
    let c_key = key_of(&server, c.attempt).await;

    // The holder is notified of the deletion, and the next waiter becomes the head.
    let mut own = Box::pin(a.queue.wait(QueueScope::Own(a.attempt), entry_target(a.attempt)));
    assert!(timeout(Duration::from_millis(100), &mut own).await.is_err());
    admin.delete(a_key, None).await.unwrap();
    soon(own).await.unwrap();

    let mut seen = 1;
    a.queue.view(QueueScope::Own(a.attempt), &mut |contenders| seen = contenders.len()).await.unwrap();
    assert_eq!(seen, 0);
    b.wait_until_first().await;

    // A waiter is also notified when its entry is deleted.
    assert!(c.predecessor().await.is_some());
    let waits = c.queue.wait(QueueScope::Own(c.attempt), entry_target(c.attempt));
    admin.delete(c_key, None).await.unwrap();
    soon(waits).await.unwrap();

    // `b` has no successor now.
    b.leave().await;
    assert_eq!(a.queue.entries().await.unwrap(), []);
}

/// The head remembers its successors, so its list can be out of date by the time it leaves.
#[tokio::test]
async fn a_handoff_skips_a_successor_that_was_removed() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    let [first, head, removed, next] = waiters(&server).await;
    first.wait_until_first().await;
    first.leave().await;
    head.wait_until_first().await;

    admin(&server).await.delete(key_of(&server, removed.attempt).await, None).await.unwrap();
    head.leave().await;

    assert!(!removed.is_notified(&server).await, "a removed waiter was told that it is first");
    assert!(next.is_notified(&server).await);
}

#[tokio::test]
async fn removing_a_waiter_notifies_nobody_while_the_lock_is_held() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    let [holder, second, cancelled, evicted, last] = waiters(&server).await;
    holder.wait_until_first().await;

    cancelled.leave().await;
    withdraw(&*holder.queue, evicted.attempt).await;

    for waiter in [second, last] {
        assert!(!waiter.is_notified(&server).await, "a waiter behind the holder was told that it is first");
    }
}

#[tokio::test]
async fn a_waiter_that_updates_its_entry_is_still_next_in_line() {
    let server = EtcdServer::start(ServerOptions::default()).await;

    // The holder doesn't know its successors, so it has to list the queue when it leaves.
    let [holder] = waiters(&server).await;
    holder.wait_until_first().await;
    let [next, last] = waiters(&server).await;
    let change =
        UpdateEntry { attempt: next.attempt, mode: Mode::Exclusive, value: "new".into(), if_version: None };
    next.queue.update_entry(change).await.unwrap();

    holder.leave().await;

    assert!(next.is_notified(&server).await);
    assert!(!last.is_notified(&server).await);
}

/// An attempt gets a second entry if its first is removed before it retries the enqueue.
#[tokio::test]
async fn a_stale_notification_for_the_same_attempt_does_not_grant_the_lock() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    let [holder, waiter] = waiters(&server).await;
    let key = key_of(&server, waiter.attempt).await;
    let (_, slot) = key.rsplit_once('/').unwrap();
    let earlier_order = 1;
    let stale = format!("{} {slot} {earlier_order}\n", waiter.attempt);

    // We know that the waiter has seen the notification once it passes it on to the real head.
    until(async || {
        let keep_lease = Some(PutOptions::new().with_ignore_lease());
        admin(&server).await.put(waiter.notification_key(), stale.as_str(), keep_lease).await.unwrap();

        let is_forwarded = holder.is_notified(&server).await;
        assert!(waiter.predecessor().await.is_some(), "the waiter overtook the holder");
        is_forwarded
    })
    .await;
}

#[tokio::test]
async fn reusing_the_predecessor_key_does_not_block_a_waiter() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    let session = head_notify_session(&server.endpoint()).await;
    let ids = AttemptIds::new().unwrap();
    let holder = Waiter::of(session.clone(), &ids).await;
    let waiter = Waiter::enter(&server.endpoint()).await;

    // Opening a watch makes the waiter forget its predecessor, so let that happen first.
    until(async || watchers(&server).await == 4).await;
    assert_eq!(waiter.predecessor().await, Some(holder.attempt));

    // Deleting the key by hand doesn't send a notification.
    let key = key_of(&server, holder.attempt).await;
    admin(&server).await.delete(key.as_str(), None).await.unwrap();
    holder.leave().await;
    let later = Waiter::of(session, &ids).await;
    assert_eq!(key_of(&server, later.attempt).await, key);

    waiter.wait_until_first().await;
}

/// A formerly long queue costs nothing extra once all waiters without a replica have left.
#[tokio::test]
async fn the_notify_flag_is_cleared_once_no_waiter_needs_it() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    let is_flagged = async || {
        let flag = admin(&server).await.get(format!("{}!notify", lock("a")), None).await.unwrap();
        !flag.kvs().is_empty()
    };

    let holder = open(&server.endpoint(), TTL).await;
    let held = holder.queue(&lock("a"));
    let ids = AttemptIds::new().unwrap();
    let mut last = enqueue(&*held, &ids).await;
    let waiter = Waiter::enter(&server.endpoint()).await;
    assert!(is_flagged().await && waiter.predecessor().await == Some(last));

    // Like the holder, this session uses a replica. The queue is never empty.
    let other = open(&server.endpoint(), TTL).await;
    let replicated = other.queue(&lock("a"));
    let other_ids = AttemptIds::new().unwrap();
    let mut next = enqueue(&*replicated, &other_ids).await;

    withdraw(&*held, last).await;
    waiter.wait_until_first().await;
    waiter.leave().await;
    waiter.session.close().await;

    soon(async {
        while is_flagged().await {
            last = enqueue(&*held, &ids).await;
            withdraw(&*replicated, next).await;
            next = enqueue(&*replicated, &other_ids).await;
            withdraw(&*held, last).await;
        }
    })
    .await;

    // A withdrawal takes a single transaction again.
    let before = received(&server.metrics().await, "Txn");
    withdraw(&*replicated, next).await;
    assert_eq!(received(&server.metrics().await, "Txn"), before + 1);
}

/// Keys not created by leasehold count neither toward the queue's length nor as predecessors.
#[tokio::test]
async fn unrelated_keys_do_not_count_as_contenders() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    let mut admin = admin(&server).await;
    for number in 0..6 {
        admin.put(format!("{}/!{number}", lock("a")), "", None).await.unwrap();
    }

    let count_only = GetOptions::new().with_prefix().with_count_only();
    let mut helpers =
        async || admin.get(format!("{}!", lock("a")), Some(count_only.clone())).await.unwrap().count();

    let replica_session = open(&server.endpoint(), TTL).await;
    for _ in 0..3 {
        Waiter::of(replica_session.clone(), &AttemptIds::new().unwrap()).await.leave().await;
        assert_eq!(helpers().await, 0, "foreign keys triggered head notification");
    }

    let waits = head_notify_session(&server.endpoint()).await;
    for _ in 0..3 {
        let waiter = Waiter::of(waits.clone(), &AttemptIds::new().unwrap()).await;
        assert_eq!(waiter.predecessor().await, None);
        waiter.leave().await;
        assert_eq!(helpers().await, 1, "the notification key stays for a while, the flag does not");
    }
}

/// A session stops watching the whole queue once the queue is long.
#[tokio::test]
#[ignore = "needs an idle machine"]
async fn a_waiter_stops_watching_the_whole_queue_once_it_is_long() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    let session = open(&server.endpoint(), TTL).await;
    let others = open(&server.endpoint(), TTL).await;
    let ids = AttemptIds::new().unwrap();
    let queue = others.queue(&lock("a"));
    for _ in 0..5 {
        enqueue(&*queue, &ids).await;
    }

    let ids = AttemptIds::new().unwrap();
    let first = Waiter::of(session.clone(), &ids).await;
    assert_eq!(contenders(&*first.queue).await.len(), 6);
    first.leave().await;
    drop(first);
    // Each session watches its key. `session` also watches the queue and its notification key.
    until(async || watchers(&server).await == 4).await;

    let started = Instant::now();
    let _second = Waiter::of(session, &ids).await;
    until(async || watchers(&server).await == 3).await;
    // A replica that was merely idle would have stayed for 5 s.
    assert!(started.elapsed() < Duration::from_secs(4), "{:?}", started.elapsed());
}

/// The callers neither withdraw nor check the deleted entries, so the coordinators must clean up.
#[tokio::test]
async fn forced_removal_leaves_no_helper_keys() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    let one = head_notify_coordinator(&server.endpoint()).await;
    let other = head_notify_coordinator(&server.endpoint()).await;
    let held = one.mutex("a").lock().await.unwrap();
    let waits = spawn_lock(other.mutex("a"));
    let (_observer, queue, _) = open_queue(&server.endpoint(), TTL).await;
    until(async || queue.entries().await.unwrap().len() == 2).await;
    // Delete the waiter's entry first, before it can be granted.
    for entry in queue.entries().await.unwrap().iter().rev() {
        let key = key_of(&server, entry.attempt).await;
        admin(&server).await.delete(key, None).await.unwrap();
    }
    // The waiter enqueues again.
    let next = soon(waits).await.unwrap().unwrap();
    next.release().await.unwrap();
    until(async || keys(&server).await == 3).await;
    assert!(held.release().await.unwrap_err().loss_reason().is_some());
}

/// A waiter that uses a replica is notified like any waiter, and ignores the notification.
#[tokio::test]
async fn a_waiter_that_uses_a_replica_ignores_notifications() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    let holder = Waiter::enter(&server.endpoint()).await;
    let session = head_notify_session(&server.endpoint()).await;
    let ids = AttemptIds::new().unwrap();
    let queue = session.queue(&lock("a"));

    // Only a handle's first entry uses head notification. The notification key outlives this entry.
    let first = enqueue(&*queue, &ids).await;
    let second = enqueue(&*queue, &ids).await;
    withdraw(&*queue, first).await;
    assert_eq!(holder.predecessor().await, None);

    let key = format!("{}!notify-{:016x}", lock("a"), second.session_nonce());
    let notified = async || {
        let key = admin(&server).await.get(key.as_str(), None).await.unwrap();
        key.kvs().first().unwrap().version()
    };

    let before = notified().await;
    holder.leave().await;
    assert_eq!(contenders(&*queue).await, [second]);
    sleep(Duration::from_millis(300)).await;
    assert_eq!(notified().await, before + 1);
}

/// A waiter withdraws just as it is notified of its turn.
#[tokio::test]
async fn a_notification_for_a_withdrawn_waiter_is_forwarded() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    let session = head_notify_session(&server.endpoint()).await;
    let ids = AttemptIds::new().unwrap();
    let head = Waiter::enter(&server.endpoint()).await;
    let withdrawn = Waiter::of(session.clone(), &ids).await;
    let next = Waiter::enter(&server.endpoint()).await;
    // This entry keeps the session's watch on its notification key open.
    let _last = Waiter::of(session, &ids).await;

    let key = key_of(&server, withdrawn.attempt).await;
    let stray = format!("{} {} 1\n", withdrawn.attempt, key.rsplit_once('/').unwrap().1);

    // Neither a waiter's withdrawal nor an administrator's deletion sends a notification.
    withdrawn.leave().await;
    let admin = admin(&server).await;
    admin.clone().delete(key_of(&server, head.attempt).await, None).await.unwrap();

    assert!(!next.is_notified(&server).await);

    // Repeat the notification, because the watch may not be open yet.
    until(async || {
        let keep_lease = Some(PutOptions::new().with_ignore_lease());
        admin.clone().put(withdrawn.notification_key(), stray.as_str(), keep_lease).await.unwrap();
        next.is_notified(&server).await
    })
    .await;
    next.wait_until_first().await;
}

/// The notification is sent while the waiter is disconnected.
#[tokio::test]
async fn a_waiter_that_missed_its_notification_recovers_on_reconnect() {
    let (server, proxy) = server_behind_proxy().await;
    let a = Waiter::enter(&server.endpoint()).await;
    let b = Waiter::enter(&proxy.endpoint()).await;
    assert_eq!((a.predecessor().await, b.predecessor().await), (None, Some(a.attempt)));
    let waits = tokio::spawn(async move { (b.wait_until_first().await, b) });
    sleep(Duration::from_millis(50)).await;
    proxy.cut();
    a.leave().await;
    sleep(Duration::from_millis(100)).await;
    proxy.heal();
    let (_, b) = soon(waits).await.unwrap();
    b.leave().await;
}

#[tokio::test]
async fn entry_change_is_reported_to_its_owner() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    let [a, b] = waiters(&server).await;
    assert_eq!(a.predecessor().await, None);

    let order = a.queue.entry(a.attempt).await.unwrap().unwrap().version;
    let seen =
        |version| WatchTarget::Entry { attempt: a.attempt, mode: Mode::Exclusive, version: Some(version) };
    let waits = a.queue.wait(QueueScope::Own(a.attempt), seen(order));
    let change =
        UpdateEntry { attempt: a.attempt, mode: Mode::Exclusive, value: "new".into(), if_version: None };

    // Another session updates the entry.
    let (notified, published) = tokio::join!(soon(waits), b.queue.update_entry(change.clone()));
    notified.unwrap();
    let Ok(UpdateEntryOutcome::Done { version }) = published else { panic!("{published:?}") };

    // `a` still holds the lock.
    assert_eq!(a.predecessor().await, None);
    soon(a.queue.wait(QueueScope::Own(a.attempt), seen(order))).await.unwrap();
    let mut waits = Box::pin(a.queue.wait(QueueScope::Own(a.attempt), seen(version)));
    assert!(timeout(Duration::from_millis(700), &mut waits).await.is_err());

    let own = a.queue.update_entry(change).await;
    assert_matches!(own, Ok(UpdateEntryOutcome::Done { version: newer }) if newer > version);
    soon(waits).await.unwrap();
}

#[tokio::test]
async fn a_waiter_sees_a_change_to_its_entry_and_keeps_waiting() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    let [holder, waiter] = waiters(&server).await;
    let attempt = waiter.attempt;

    // The waiter learns of the change from its watch the first time, and then from a listing.
    for reloads in [false, true] {
        let version = waiter.queue.entry(attempt).await.unwrap().map(|entry| entry.version);
        let change = UpdateEntry { attempt, mode: Mode::Exclusive, value: "new".into(), if_version: None };
        holder.queue.update_entry(change).await.unwrap();
        if reloads {
            waiter.queue.reload().await;
            waiter.predecessor().await;
        }

        let seen = WatchTarget::Entry { attempt, mode: Mode::Exclusive, version };
        soon(waiter.queue.wait(QueueScope::Own(attempt), seen)).await.unwrap();
        assert_eq!(waiter.predecessor().await, Some(holder.attempt));
    }
}

/// Long enough for a request to complete. If a busy machine takes longer, the test still passes.
const STEP: Duration = Duration::from_millis(100);

#[tokio::test]
async fn a_notification_that_arrives_before_the_enqueue_reply_is_not_lost() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    let [holder] = waiters(&server).await;
    holder.wait_until_first().await;
    let session = head_notify_session(&server.endpoint()).await;
    let queue = session.queue(&lock("a"));
    let waiter = Waiter { session, queue, attempt: AttemptIds::new().unwrap().next() };

    // Stop polling the enqueue as soon as it has asked for a notification.
    let mut admin = admin(&server).await;
    let mut enqueue = pin!(maybe_done(try_enqueue(&*waiter.queue, waiter.attempt)));
    soon(async {
        while admin.get(waiter.notification_key(), None).await.unwrap().count() == 0 {
            let _ = poll!(&mut enqueue);
            sleep(STEP).await;
        }
    })
    .await;

    holder.leave().await;
    assert!(waiter.is_notified(&server).await);
    sleep(STEP).await;

    soon(&mut enqueue).await;
    enqueue.take_output().unwrap().unwrap();
    waiter.wait_until_first().await;
}

#[tokio::test]
async fn a_release_completes_even_if_the_successor_keeps_changing() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    let [holder, mut successor] = waiters(&server).await;
    holder.wait_until_first().await;

    // Replace the successor before each request that the release sends.
    let mut release = pin!(holder.leave());
    soon(async {
        loop {
            let next = Waiter::enter(&server.endpoint()).await;
            successor.leave().await;
            successor = next;

            let progress = poll!(&mut release);
            if progress.is_ready() {
                break;
            }
            sleep(STEP).await;
        }
    })
    .await;

    assert_eq!(holder.queue.entry(holder.attempt).await.unwrap(), None);
    successor.wait_until_first().await;
}

#[tokio::test]
async fn waiting_fails_if_the_watch_is_denied() {
    // An exclusive entry relies on the notification key, and a shared entry watches its own key.
    for mode in [Mode::Exclusive, Mode::Shared] {
        let server = EtcdServer::start(ServerOptions::default().arg("--bcrypt-cost=4")).await;
        let config = EtcdConfig::new([server.endpoint()]).user("app", "pw").with_replica_limit(0);
        let session = open_with_long_timeouts(EtcdBackend::new(config).unwrap()).await;
        let queue = session.queue(&lock("a"));
        let attempt = AttemptIds::new().unwrap().next();
        let order = placed(queue.enqueue(NewEntry { mode, ..entry(attempt) }).await.unwrap());

        // The user can still access its session key. The restart closes any existing watches.
        server.require_users("leasehold/!", "pw").await;
        server.restart().await;

        let seen = WatchTarget::Entry { attempt, mode, version: Some(order) };
        for _ in 0..2 {
            let outcome = soon(queue.wait(QueueScope::Own(attempt), seen)).await;
            assert_eq!(kind(outcome), BackendErrorKind::PermissionDenied);
        }
    }
}

/// Mixes sessions with and without replicas, `try_lock`, timeouts and cancellations.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an idle machine"]
async fn exclusion_and_progress_hold_with_mixed_wait_modes_and_cancellations() {
    const CLIENTS: u64 = 24;
    const ROUNDS: u64 = 40;
    let server = EtcdServer::start(ServerOptions::default()).await;
    let inside = Arc::new(AtomicU64::new(0));
    let newest = Arc::new(AtomicU64::new(0));

    let mut clients = JoinSet::new();
    for client in 0..CLIENTS {
        let backend = match client % 3 {
            0 => backend(&server.endpoint()),
            1 => head_notify_backend(&server.endpoint()),
            _ => EtcdBackend::new(EtcdConfig::new([server.endpoint()]).with_replica_limit(2)).unwrap(),
        };
        let coordinator = long_timeout_builder(backend).ttl(TTL).connect().await.unwrap();
        let inside = inside.clone();
        let newest = newest.clone();

        clients.spawn(async move {
            let mutex = coordinator.mutex("a");
            let mut held = 0;
            for round in 0..ROUNDS {
                let seed = client * 7 + round * 13;
                let guard = match seed % 6 {
                    0 => mutex.try_lock().await.optional().unwrap(),
                    1 => match mutex.try_lock_for(Duration::from_millis(seed % 40)).await.optional() {
                        Ok(guard) => guard,
                        // The service did not reply in time.
                        Err(error) if error.kind() == ErrorKind::Unavailable => None,
                        Err(error) => panic!("{error}"),
                    },
                    2 => {
                        let given_up = timeout(Duration::from_millis(seed % 30), mutex.lock()).await;
                        given_up.ok().map(Result::unwrap)
                    }
                    _ => Some(soon(mutex.lock()).await.unwrap()),
                };
                let Some(guard) = guard else { continue };

                assert_eq!(inside.fetch_add(1, Ordering::SeqCst), 0, "two holders at once");
                let token = guard.fencing_token().order();
                assert!(newest.swap(token, Ordering::SeqCst) < token, "tokens must increase");
                if seed % 4 == 0 {
                    sleep(Duration::from_millis(seed % 5)).await;
                }

                inside.fetch_sub(1, Ordering::SeqCst);
                held += 1;
                match seed % 3 {
                    0 => drop(guard),
                    _ => guard.release().await.unwrap(),
                }
            }
            (coordinator, held)
        });
    }

    let ended = timeout(Duration::from_secs(120), clients.join_all()).await.expect("no waiter starves");
    assert!(ended.iter().map(|(_, held)| held).sum::<u64>() > CLIENTS * ROUNDS / 2);

    drop(head_notify_coordinator(&server.endpoint()).await);
    for (coordinator, _) in ended {
        coordinator.shutdown(Duration::from_secs(10)).await.unwrap();
    }
    assert_eq!(keys(&server).await, 0, "keys leaked");
}
