//! Answers from a server that is behind, or has been replaced.

use std::time::Duration;

use futures::future::{join_all, try_join_all};
use futures::{StreamExt, join};
use leasehold_core::admin::{EntryId, Recipe, Released, Stored};
use leasehold_core::backend::{KeyKind, KeyPath};
use leasehold_core::group::Membership;
use leasehold_core::{Coordinator, Error, ErrorKind, Leadership, MutexGuard, OptionalExt};
use leasehold_fixtures::long_timeout_builder;
use leasehold_fixtures::network::Network;
use leasehold_fixtures::servers::{ZooKeeperCluster, ZooKeeperServer};
use leasehold_testkit::TEST_TIMEOUT;
use leasehold_testkit::proxy::Proxy;
use tokio::time::sleep;

use crate::fixture::*;
use crate::request_log::Request::{Check, GetChildren, GetData};
use crate::request_log::RequestLog;

/// A question whose answer [`Changes::make`] changes.
#[derive(Debug, Clone, Copy)]
enum Question {
    Register,
    Counter,
    IsSet,
    WaitAtBarrier,
    LatchCount,
    Completion,
    History,
    Stored,
    TryLock,
    Leader,
    FirstWatchedLeader,
    Candidates,
    Members,
    Names,
    Contenders,
    AskToRelease,
    AskEntryToRelease,
    ForceRelease,
}

impl Question {
    const ALL: [Self; 18] = [
        Self::Register,
        Self::Counter,
        Self::IsSet,
        Self::WaitAtBarrier,
        Self::LatchCount,
        Self::Completion,
        Self::History,
        Self::Stored,
        Self::TryLock,
        Self::Leader,
        Self::FirstWatchedLeader,
        Self::Candidates,
        Self::Members,
        Self::Names,
        Self::Contenders,
        Self::AskToRelease,
        Self::AskEntryToRelease,
        Self::ForceRelease,
    ];

    /// Returns `true` if the answer reflects `changes`.
    async fn ask(self, coordinator: &Coordinator, changes: &Changes) -> Result<bool, Error> {
        let admin = coordinator.admin().grace(Duration::ZERO);
        let election = coordinator.election("new");

        Ok(match self {
            Self::Register => coordinator.register("new").read().await?.is_some(),
            Self::Counter => coordinator.counter("counted").read().await? == 1,
            Self::IsSet => coordinator.barrier("new").is_set().await?,
            Self::WaitAtBarrier => match coordinator.barrier("new").wait_for(Duration::ZERO).await {
                Err(error) if error.kind() == ErrorKind::TimedOut => true,
                passed => passed.map(|()| false)?,
            },
            Self::LatchCount => coordinator.latch("new", 2).count().await? == 1,
            Self::Completion => coordinator.once("new").occurrence("1").completion().await?.is_some(),
            Self::History => !coordinator.once("new").history().await?.is_empty(),
            Self::Stored => !admin.stored(Stored::Barrier, "").await?.is_empty(),
            Self::TryLock => coordinator.mutex("released").try_lock().await.optional()?.is_some(),
            Self::Leader => election.leader().await?.is_some(),
            Self::FirstWatchedLeader => StreamExt::next(&mut election.watch()?).await.flatten().is_some(),
            Self::Candidates => !election.candidates().await?.is_empty(),
            Self::Members => !coordinator.group("new").members().await?.is_empty(),
            Self::Names => !admin.names(Recipe::Mutex, "new").await?.is_empty(),
            Self::Contenders => !admin.contenders(Recipe::Mutex, "new").await?.is_empty(),
            Self::AskToRelease => admin.ask_to_release(Recipe::Mutex, "new", "operator").await? == 1,
            Self::AskEntryToRelease => {
                admin.ask_entry_to_release(Recipe::Mutex, "new", changes.entry, "operator").await?
            }
            Self::ForceRelease => {
                admin.force_release(Recipe::Mutex, "forced", "operator").await? != Released::WasFree
            }
        })
    }
}

/// The entries that [`Changes::make`] has created.
struct Changes {
    /// The holder of the `new` mutex.
    entry: EntryId,
    _guards: [MutexGuard; 2],
    _leadership: Leadership,
    _membership: Membership,
}

impl Changes {
    async fn make(coordinator: &Coordinator) -> Self {
        coordinator.register("new").write("value").await.unwrap();
        coordinator.counter("counted").add(1).await.unwrap();
        coordinator.barrier("new").set().await.unwrap();
        coordinator.latch("new", 2).count_down().await.unwrap();
        coordinator.once("new").occurrence("1").run(async |_| Ok::<_, Error>(())).await.unwrap().unwrap();

        let held = coordinator.mutex("new").lock().await.unwrap();
        let forced = coordinator.mutex("forced").lock().await.unwrap();
        Self {
            entry: coordinator.admin().contenders(Recipe::Mutex, "new").await.unwrap()[0].entry,
            _guards: [held, forced],
            _leadership: coordinator.election("new").campaign().await.unwrap(),
            _membership: coordinator.group("new").join("").await.unwrap(),
        }
    }
}

#[tokio::test]
async fn every_answer_follows_a_transaction() {
    let endpoint = server().await.endpoint();
    let ns = namespace();
    let log = RequestLog::start(endpoint.clone()).await;
    let (asker, other) = join!(coordinator([log.endpoint.clone()], &ns), coordinator([endpoint], &ns));
    let changes = Changes::make(&other).await;
    let _still_held = other.mutex("released").lock().await.unwrap();

    for question in Question::ALL {
        log.take();
        let is_changed = soon(question.ask(&asker, &changes)).await.unwrap();

        assert_eq!(is_changed, !matches!(question, Question::TryLock), "{question:?}");
        assert!(log.take().contains(&Check), "{question:?}");
    }
}

#[tokio::test]
async fn a_read_only_connection_sends_no_transaction() {
    let endpoint = server().await.endpoint();
    let ns = namespace();
    let other = coordinator([endpoint.clone()], &ns).await;
    let changes = Changes::make(&other).await;
    let log = RequestLog::start(endpoint).await;
    let builder = long_timeout_builder(backend(&log.endpoint)).namespace(ns).ttl(TTL);
    let reader = builder.read_only(true).connect().await.unwrap();

    for question in Question::ALL {
        match soon(question.ask(&reader, &changes)).await {
            Ok(is_changed) => assert!(is_changed, "{question:?}"),
            Err(error) => assert_eq!(error.kind(), ErrorKind::ReadOnly, "{question:?}"),
        }
    }

    assert!(!log.take().contains(&Check));
}

/// The client backs off during an outage, so short connections are the first to get through.
#[tokio::test]
async fn a_read_only_connection_sends_no_transaction_after_an_outage() {
    let log = RequestLog::start(server().await.endpoint()).await;
    let proxy = Proxy::start(&log.endpoint).await;
    let builder = long_timeout_builder(backend(&proxy.endpoint())).namespace(namespace());
    let builder = builder.ttl(TTL).request_timeout(TEST_TIMEOUT);
    let reader = builder.read_only(true).connect().await.unwrap();

    proxy.cut();
    sleep(Duration::from_secs(8)).await;
    proxy.heal();
    soon(reader.register("r").read()).await.unwrap();

    let requests = log.take();
    assert!(!requests.contains(&Check), "{requests:?}");
}

#[tokio::test]
async fn asking_for_a_missing_leader_takes_one_transaction() {
    let log = RequestLog::start(server().await.endpoint()).await;
    let election = coordinator([log.endpoint.clone()], &namespace()).await.election("e");

    assert_eventually(1, async || {
        log.take();
        assert!(election.leader().await.unwrap().is_none());
        log.take().iter().filter(|request| **request == Check).count()
    })
    .await;
}

#[tokio::test]
async fn concurrent_callers_share_the_listing_of_an_election() {
    const CALLERS: usize = 50;
    let log = RequestLog::start(server().await.endpoint()).await;
    let ns = namespace();
    let _leadership = coordinator([server().await.endpoint()], &ns).await.election("e").campaign().await;
    let election = coordinator([log.endpoint.clone()], &ns).await.election("e");
    log.take();

    try_join_all((0..CALLERS).map(|_| election.leader())).await.unwrap();

    let listings = log.take().iter().filter(|request| **request == GetChildren).count();
    assert!(listings < CALLERS, "{listings} listings for {CALLERS} callers");
}

#[tokio::test]
async fn a_woken_waiter_reads_without_a_transaction() {
    let endpoint = server().await.endpoint();
    let ns = namespace();
    let log = RequestLog::start(endpoint.clone()).await;
    let (waiter, other) = join!(coordinator([log.endpoint.clone()], &ns), coordinator([endpoint], &ns));
    let barrier = waiter.barrier("b");

    // On a busy machine, a read can time out and be repeated.
    assert_eventually(1, async || {
        other.barrier("b").set().await.unwrap();
        log.take();

        let (passed, ()) = join!(barrier.wait(), async {
            sleep(Duration::from_millis(300)).await;
            other.barrier("b").lift().await.unwrap();
        });
        passed.unwrap();

        let requests = log.take();
        let was_woken = requests.iter().filter(|request| **request == GetChildren).count() > 1;
        if was_woken { requests.iter().filter(|request| **request == Check).count() } else { 0 }
    })
    .await;
}

/// The first read's transaction may have been committed before the others began.
#[tokio::test]
async fn concurrent_reads_share_the_next_transaction() {
    let log = RequestLog::start(server().await.endpoint()).await;
    let ns = namespace();
    let session = open(&log.endpoint, &ns).await;
    let register = |number: usize| KeyPath::new(&ns, KeyKind::Register, &number.to_string()).unwrap();
    let registers: Vec<_> = (0..20).map(register).collect();
    log.take();

    try_join_all(registers.iter().map(|register| session.read(register))).await.unwrap();

    let requests = log.take();
    let batches = requests.split(|request| *request == Check);
    let reads: Vec<_> = batches.map(|batch| batch.iter().filter(|read| **read == GetData).count()).collect();
    assert_eq!(reads, [0, 1, 19]);
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_lagging_follower_catches_up_before_it_answers() {
    let network = Network::start(3);
    let cluster = ZooKeeperCluster::start(long_sync_limit_options().network(&network)).await;
    let leader = cluster.leader().await;
    let follower = (leader + 1) % 3;
    let ns = namespace();
    let current = coordinator([cluster.node(leader).endpoint()], &ns).await;
    let released = current.mutex("released").lock().await.unwrap();

    // An unanswered transaction blocks its session, so each question gets a session of its own.
    let connect = async || {
        let builder = long_timeout_builder(backend(&cluster.node(follower).endpoint()));
        builder.namespace(ns.clone()).ttl(TTL).request_timeout(TTL).connect().await.unwrap()
    };
    let askers = join_all(Question::ALL.map(|_| connect())).await;

    network.cut_one_way(leader, follower);
    released.release().await.unwrap();
    let changes = Changes::make(&current).await;

    let answers = Question::ALL.iter().zip(&askers).map(|(question, asker)| question.ask(asker, &changes));
    let (answers, ()) = join!(soon(join_all(answers)), async {
        sleep(Duration::from_millis(500)).await;
        network.heal();
    });

    let mut wrong: Vec<_> = Question::ALL.iter().zip(answers).collect();
    wrong.retain(|(_, answer)| !matches!(answer, Ok(true)));
    assert!(wrong.is_empty(), "{wrong:?}");
}

/// As far as the leader can tell, the others may have replaced it and made the changes.
#[tokio::test]
async fn a_leader_without_a_quorum_answers_nothing() {
    let changes = Changes::make(&coordinator([server().await.endpoint()], &namespace()).await).await;
    let cluster = ZooKeeperCluster::start(long_sync_limit_options()).await;
    let leader = cluster.leader().await;
    let ns = namespace();
    let connect = async || coordinator([cluster.node(leader).endpoint()], &ns).await;
    let _released = connect().await.mutex("released").lock().await.unwrap();
    let askers = join_all(Question::ALL.map(|_| connect())).await;

    [1, 2].map(|step| cluster.node((leader + step) % 3)).into_iter().for_each(ZooKeeperServer::pause);
    let answers = Question::ALL.iter().zip(&askers).map(async |(question, asker)| {
        let answer = tokio::time::timeout(Duration::from_secs(2), question.ask(asker, &changes)).await;
        matches!(answer, Ok(Ok(_))).then_some(question)
    });

    let answered: Vec<_> = join_all(answers).await.into_iter().flatten().collect();
    assert!(answered.is_empty(), "{answered:?}");
}
