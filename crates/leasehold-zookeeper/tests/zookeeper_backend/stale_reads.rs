//! Changes on a leader that serves stale reads, even after a `sync`.

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use futures::{FutureExt, join};
use leasehold_core::backend::{
    AttemptIds, BackendErrorKind, EnqueueStatus, KeyKind, KeyPath, LockBackend, WithdrawOutcome,
};
use leasehold_core::register::Updated;
use leasehold_core::{Coordinator, Error, ErrorKind};
use leasehold_fixtures::network::Network;
use leasehold_fixtures::servers::{ZooKeeperCluster, ZooKeeperServer};
use leasehold_fixtures::{long_timeout_builder, until};
use tokio::net::TcpListener;
use tokio_util::task::AbortOnDropHandle;

use crate::fixture::*;
use crate::request_log::Request::Check;
use crate::request_log::RequestLog;

/// Returns the number of transactions that a leader has proposed, committed or not.
async fn proposals(leader: &ZooKeeperServer) -> u64 {
    let metrics = leader.four_letter("mntr").await;
    let count = metrics.lines().find_map(|line| line.strip_prefix("zk_proposal_count\t"));
    count.unwrap().parse().unwrap()
}

/// A call that changes nothing in the state of [`prepare`], but does after [`invalidate`].
#[derive(Debug, Clone, Copy)]
enum Change {
    Lift,
    Set,
    CountDown,
    Reset,
    CompareNumber,
    Add,
    Update,
    CompareAndSet,
    CompareAndDelete,
    Delete,
    DeleteCompletion,
}

impl Change {
    const ALL: [Self; 11] = [
        Self::Lift,
        Self::Set,
        Self::CountDown,
        Self::Reset,
        Self::CompareNumber,
        Self::Add,
        Self::Update,
        Self::CompareAndSet,
        Self::CompareAndDelete,
        Self::Delete,
        Self::DeleteCompletion,
    ];

    fn outcome_if_skipped(self) -> Result<(), ErrorKind> {
        match self {
            Self::CompareNumber | Self::CompareAndSet | Self::CompareAndDelete => Err(ErrorKind::Conflict),
            Self::Add => Err(ErrorKind::InvalidArgument),
            _ => Ok(()),
        }
    }

    /// Makes the call. A comparison of the register expects `version`.
    async fn call(self, coordinator: &Coordinator, version: u64) -> Result<(), Error> {
        match self {
            Self::Lift => coordinator.barrier("lifted").lift().await,
            Self::Set => coordinator.barrier("set").set().await,
            Self::CountDown => coordinator.latch("open", 1).count_down().await.map(drop),
            Self::Reset => coordinator.latch("closed", 1).reset().await.map(drop),
            Self::CompareNumber => coordinator.counter("zero").compare_and_set(1, 2).await,
            Self::Add => coordinator.counter("full").add(1).await.map(drop),
            Self::Update => coordinator.register("absent").update(|seen| Some(seen?.value)).await.map(drop),
            Self::CompareAndSet => coordinator.register("old").compare_and_set(version, "").await.map(drop),
            Self::CompareAndDelete => coordinator.register("absent").compare_and_delete(version).await,
            Self::Delete => coordinator.register("absent").delete().await.map(drop),
            Self::DeleteCompletion => coordinator.once("due").delete().await.map(drop),
        }
    }
}

/// Returns the version of the last write.
async fn prepare(coordinator: &Coordinator) -> u64 {
    coordinator.barrier("set").set().await.unwrap();
    coordinator.latch("open", 1).count_down().await.unwrap();
    coordinator.counter("full").add(i64::MAX).await.unwrap();
    coordinator.register("old").write("old").await.unwrap()
}

/// Returns the new version of the register `old`.
async fn invalidate(coordinator: &Coordinator) -> u64 {
    coordinator.barrier("lifted").set().await.unwrap();
    coordinator.barrier("set").lift().await.unwrap();
    coordinator.latch("open", 1).reset().await.unwrap();
    coordinator.latch("closed", 1).count_down().await.unwrap();
    coordinator.counter("zero").add(1).await.unwrap();
    coordinator.counter("full").add(-1).await.unwrap();
    coordinator.register("absent").write("new").await.unwrap();
    coordinator.once("due").run(async |_| Ok::<_, Error>(())).await.unwrap().unwrap();
    coordinator.register("old").write("new").await.unwrap()
}

#[tokio::test]
async fn no_op_updates_are_confirmed_but_writes_are_not() {
    let log = RequestLog::start(server().await.endpoint()).await;
    let coordinator = coordinator([log.endpoint.clone()], &namespace()).await;
    let version = prepare(&coordinator).await;

    for change in Change::ALL {
        log.take();
        let outcome = change.call(&coordinator, version + 1).await;
        assert_eq!(outcome.map_err(|error| error.kind()), change.outcome_if_skipped(), "{change:?}");
        assert!(log.take().contains(&Check), "{change:?}");
    }

    coordinator.barrier("set").lift().await.unwrap();
    coordinator.latch("open", 1).reset().await.unwrap();
    // An outdated version can never become current again.
    assert_eq!(
        coordinator.register("old").compare_and_set(version - 1, "").await.unwrap_err().kind(),
        ErrorKind::Conflict
    );
    assert!(!log.take().contains(&Check));
}

/// After a stale read, the attempt would fail without having lost a race.
#[tokio::test]
async fn an_update_with_a_single_attempt_starts_from_the_current_value() {
    let log = RequestLog::start(server().await.endpoint()).await;
    let register = coordinator([log.endpoint.clone()], &namespace()).await.register("r");
    register.write("old").await.unwrap();
    log.take();

    let updated = register.update_for(Duration::ZERO, |_| Some("new".into())).await.unwrap();

    assert_matches!(updated, Updated::Written(_));
    assert_eq!(log.take().first(), Some(&Check));
}

#[tokio::test]
#[ignore = "needs root"]
async fn no_op_updates_fail_on_a_deposed_leader() {
    let network = Network::start(3);
    let cluster = ZooKeeperCluster::start(long_sync_limit_options().network(&network)).await;
    let leader = cluster.leader().await;
    let followers = [1, 2].map(|step| cluster.node((leader + step) % 3));
    let ns = namespace();
    let connect = async || {
        let builder = long_timeout_builder(backend(&cluster.node(leader).endpoint())).namespace(ns.clone());
        builder.ttl(TTL).request_timeout(Duration::from_secs(5)).connect().await.unwrap()
    };
    // An unanswered transaction blocks its session, so each call gets a session of its own.
    let stale = join_all(Change::ALL.map(|_| connect())).await;
    let witness = open(&cluster.node(leader).endpoint(), &ns).await;
    prepare(&stale[0]).await;

    // The leader does not see its followers restart and elect a new leader.
    network.isolate(leader);
    join_all(followers.map(ZooKeeperServer::kill)).await;
    join_all(followers.map(ZooKeeperServer::restart)).await;
    let current = coordinator(followers.map(ZooKeeperServer::endpoint), &ns).await;
    let version = invalidate(&current).await;
    let barrier = KeyPath::new(&ns, KeyKind::Barrier, "lifted").unwrap();
    assert_eq!(witness.read_unconfirmed(&barrier).await.unwrap(), None, "the old leader is still serving");

    let calls = Change::ALL.iter().zip(&stale).map(|(change, coordinator)| change.call(coordinator, version));
    let outcomes = soon(join_all(calls)).await;

    let kinds = outcomes.into_iter().map(|outcome| outcome.map_err(|error| error.kind()));
    let mut wrong: Vec<_> = Change::ALL.iter().zip(kinds).collect();
    wrong.retain(|(_, kind)| *kind != Err(ErrorKind::Unavailable));
    assert!(wrong.is_empty(), "{wrong:?}");
}

#[tokio::test]
#[ignore = "needs an idle machine"]
async fn lifting_a_barrier_takes_effect_despite_a_stale_first_read() {
    let cluster = ZooKeeperCluster::start(long_sync_limit_options()).await;
    let index = cluster.leader().await;
    let leader = cluster.node(index);
    let followers = [1, 2].map(|step| cluster.node((index + step) % 3));
    let ns = namespace();
    let setter = coordinator([leader.endpoint()], &ns).await.barrier("b");
    let lifter = coordinator([leader.endpoint()], &ns).await.barrier("b");
    setter.set().await.unwrap();
    setter.lift().await.unwrap();

    // The leader accepts the write, but cannot commit it before the lift has read the barrier.
    followers.into_iter().for_each(ZooKeeperServer::pause);
    let before = proposals(leader).await;
    let lift = async {
        until(async || proposals(leader).await > before).await;
        lifter.lift().await
    };
    let resume = async {
        until(async || proposals(leader).await > before + 1).await;
        followers.into_iter().for_each(ZooKeeperServer::resume);
    };
    let (set, lifted, ()) = join!(setter.set(), lift, resume);

    set.unwrap();
    lifted.unwrap();
    assert!(!lifter.is_set().await.unwrap());
}

/// A `sync` isn't enough, as the next test shows on an ensemble.
#[tokio::test]
async fn looking_up_an_unconfirmed_entry_sends_a_transaction_first() {
    let log = RequestLog::start(server().await.endpoint()).await;
    let ns = namespace();
    let ids = AttemptIds::new().unwrap();
    let session = open(&log.endpoint, &ns).await;
    let queue = session.queue(&lock(&ns, "a"));
    enqueue(&*queue, &ids).await;

    for withdraws in [false, true] {
        let attempt = ids.next();
        assert!(queue.enqueue(entry(attempt)).now_or_never().is_none());
        until(async || attempts(&*queue).await.contains(&attempt)).await;
        log.take();

        if withdraws {
            queue.withdraw(attempt, EnqueueStatus::Unknown).await.unwrap();
        } else {
            enqueue_exclusive(&*queue, attempt).await;
        }

        assert_eq!(log.take().first(), Some(&Check), "withdraws: {withdraws}");
    }
}

/// Step 5 of `src/connection/attempts.rs`, for a repeated enqueue and for a withdrawal.
#[tokio::test]
#[ignore = "needs an idle machine"]
async fn an_entry_is_found_even_if_a_sync_overtakes_its_create_request() {
    let overtaking = "-Dzookeeper.forward_learner_requests_to_commit_processor_disabled=true";
    let cluster = ZooKeeperCluster::start(long_sync_limit_options().arg(overtaking)).await;
    let index = cluster.leader().await;
    let [leader, near, far] = [0, 1, 2].map(|step| cluster.node((index + step) % 3));
    let ns = namespace();
    let ids = AttemptIds::new().unwrap();
    let balancer = Arc::new(TcpListener::bind("127.0.0.1:0").await.unwrap());
    let route_to = |server: &ZooKeeperServer| {
        let balancer = balancer.clone();
        let upstream = server.endpoint();
        AbortOnDropHandle::new(tokio::spawn(async move { relay(&balancer, upstream).await }))
    };

    for withdraws in [false, true] {
        let first_route = route_to(near);
        // With a short tick, a renewal's transaction would block the session.
        let backend = backend(&balancer.local_addr().unwrap().to_string()).tick(TTL / 2);
        let session = soon(retry_transient(|| backend.open_session(options(&ns)))).await;
        let path = lock(&ns, &withdraws.to_string());
        let queue = session.queue(&path);
        let holder = enqueue(&*queue, &ids).await;
        let attempt = ids.next();
        let before = proposals(leader).await;

        // A follower forwards the creation, and then no follower acknowledges it.
        far.pause();
        leader.pause();
        let mut creation = queue.enqueue(entry(attempt));
        assert!(stays_pending(&mut creation).await);
        near.pause();
        leader.resume();
        until(async || proposals(leader).await > before).await;

        // The session moves to the leader.
        drop(first_route);
        assert_eq!(kind(soon(creation).await), BackendErrorKind::Indeterminate);
        let _second_route = route_to(leader);
        retry_transient(|| session.read_unconfirmed(&path)).await;
        assert_eq!(attempts(&*queue).await, [holder], "the `sync` of the read has overtaken the creation");

        let search = async {
            if withdraws {
                let outcome = queue.withdraw(attempt, EnqueueStatus::Unknown).await;
                assert_eq!(outcome.unwrap(), WithdrawOutcome::Removed);
            } else {
                enqueue_exclusive(&*queue, attempt).await;
            }
        };
        let mut search = search.boxed_local();
        assert!(stays_pending(&mut search).await);
        near.resume();
        far.resume();
        soon(search).await;

        let nodes = raw_client(&leader.endpoint()).await.list_children(&format!("/{path}")).await.unwrap();
        assert_eq!(nodes.len(), if withdraws { 1 } else { 2 }, "{nodes:?}");
        session.close().await;
    }
}
