//! The load that the backend puts on etcd, measured by the server's metrics.

use std::collections::HashSet;
use std::sync::OnceLock;
use std::time::Duration;

use etcd_client::WatchOptions;
use futures::future::{join_all, try_join_all};
use leasehold_core::Coordinator;
use leasehold_core::backend::{
    AttemptIds, BackendErrorKind, EnqueueOutcome, EnqueueStatus, KeyKind, KeyPath, Namespace, NewEntry,
    QueueScope,
};
use leasehold_fixtures::servers::{EtcdServer, Metrics, ServerOptions};
use leasehold_fixtures::{long_timeout_builder, until};
use leasehold_testkit::conformance::record_behaviours;
use leasehold_testkit::is_busy;
use tokio::time::{Instant, sleep, timeout};

use crate::fixture::*;

/// The hold time after which a holder watches its entry. This costs two watch requests (open and
/// cancel) and a listing.
const WATCH_DELAY: Duration = Duration::from_millis(50);

/// Returns the number of range reads that are not part of a renewal.
fn listings(metrics: &Metrics) -> usize {
    received(metrics, "Range").saturating_sub(renewals(metrics))
}

/// Connects with a TTL so long that no periodic request disturbs the counts.
async fn coordinator(endpoint: &str) -> Coordinator {
    long_timeout_builder(backend(endpoint)).ttl(Duration::from_secs(600)).connect().await.unwrap()
}

#[tokio::test]
async fn uncontended_lock_and_release_take_one_transaction_each() {
    const ROUNDS: usize = 20;
    let server = EtcdServer::start(ServerOptions::default()).await;
    let coordinator = coordinator(&server.endpoint()).await;
    let before = server.metrics().await;

    let mut long_holds = 0;
    let mut delays = 0;
    for _ in 0..ROUNDS {
        let started = Instant::now();
        coordinator.mutex("a").lock().await.unwrap().release().await.unwrap();
        let periods = started.elapsed().div_duration_f64(WATCH_DELAY) as usize;
        long_holds += usize::from(periods > 0);
        delays += periods;
    }

    let after = server.metrics().await;
    let counted = |method| received(&after, method) - received(&before, method);
    assert_eq!(counted("Txn"), ROUNDS * 2);
    for none in ["DeleteRange", "Put", "LeaseGrant", "LeaseRevoke"] {
        assert_eq!(counted(none), 0, "{none}");
    }

    // Allow for the watch on the session's key, and for long holds on a busy machine.
    assert!(received(&after, "Watch") <= 1 + 2 * long_holds);
    // The session also reads the format version, and a slow request causes probes.
    assert!(listings(&after) <= 2 + delays, "{} listings, {delays} delays", listings(&after));
}

#[tokio::test]
async fn a_writer_behind_many_readers_never_enables_head_notification() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    let for_readers = coordinator(&server.endpoint()).await.rw_lock("a");
    let _readers = try_join_all((0..50).map(|_| for_readers.read())).await.unwrap();
    let session = open(&server.endpoint(), TTL).await;
    let path = KeyPath::new(&Namespace::default(), KeyKind::RwLock, "a").unwrap();
    let queue = session.queue(&path);

    let attempt = enqueue(&*queue, &AttemptIds::new().unwrap()).await;
    // If the reply is lost, the retry finds the entry before its handle has chosen how to wait.
    try_enqueue(&*session.queue(&path), attempt).await.unwrap();

    // With this flag, each reader's release would cost a listing of the whole queue.
    let flag = admin(&server).await.get(format!("{path}!notify"), None).await.unwrap();
    assert_eq!(flag.count(), 0);
    assert_eq!(queue.entries().await.unwrap().len(), 51);
}

#[tokio::test]
async fn the_fast_path_takes_four_range_reads_and_is_idempotent() {
    const ROUNDS: usize = 100;
    let server = EtcdServer::start(ServerOptions::default()).await;
    let session = open(&server.endpoint(), Duration::from_secs(600)).await;
    let ids = AttemptIds::new().unwrap();
    // Only the first entry of a handle takes the fast path.
    let queue = || session.queue(&lock("a"));
    let ranges = async || server.metrics().await.sum("etcd_debugging_mvcc_range_total") as usize;
    let before = ranges().await;
    for _ in 0..ROUNDS {
        let attempt = enqueue(&*queue(), &ids).await;
        withdraw(&*queue(), attempt).await;
    }
    // The enqueue checks the queue and the tombstone. The withdrawal checks the flag and the entry.
    assert_eq!((ranges().await - before) / ROUNDS, 4);

    let withdrawn = ids.next();
    let repeated = ids.next();
    queue().withdraw(withdrawn, EnqueueStatus::Unknown).await.unwrap();
    assert_eq!(kind(try_enqueue(&*queue(), withdrawn).await), BackendErrorKind::Withdrawn);
    let order = try_enqueue(&*queue(), repeated).await.unwrap();
    assert_eq!(try_enqueue(&*queue(), repeated).await.unwrap(), order);
    assert_eq!(contenders(&*queue()).await, [repeated]);
}

#[tokio::test]
#[ignore = "too slow for the regular CI checks"]
async fn a_thousand_waiters_share_one_connection_one_stream_and_one_watch() {
    let _cited = record_behaviours("etcd", &[71]);
    // A session also watches its own key, over the same stream.
    const WATCHES: usize = 2;
    const WAITERS: usize = 1_000;
    let (server, proxy) = server_behind_proxy().await;
    let (session, queue, ids) = open_queue(&proxy.endpoint(), TTL).await;

    let mut attempts = Vec::new();
    for _ in 0..WAITERS {
        attempts.push(enqueue(&*queue, &ids).await);
    }

    let (granted, mut grants) = tokio::sync::mpsc::unbounded_channel();
    for pair in attempts.windows(2) {
        let ahead = pair[0];
        let own = pair[1];
        let granted = granted.clone();
        let queue = session.queue(&lock("a"));
        tokio::spawn(async move {
            queue.wait(QueueScope::Whole, entry_target(ahead)).await.unwrap();
            granted.send(own).unwrap();
        });
    }

    assert_eq!(contenders(&*queue).await, attempts);
    assert_eq!(server.metrics().await.sum("etcd_debugging_mvcc_watch_stream_total"), 1.0);
    assert_eq!(watchers(&server).await, WATCHES);
    assert_eq!(proxy.connections(), 1);

    for pair in attempts.windows(2) {
        withdraw(&*queue, pair[0]).await;
        let next = timeout(Duration::from_secs(60), grants.recv()).await.expect("the next waiter is woken");
        assert_eq!(next, Some(pair[1]));
    }

    // A renewal in flight may be counted without its read, or the reverse.
    let listed = listings(&server.metrics().await);
    assert!(listed.abs_diff(WATCHES) <= 1, "expected one listing per watch: {listed}");
    assert!(grants.try_recv().is_err(), "a waiter was woken twice");
}

/// etcd serves watches from a past revision only every 100 ms, which would delay every handoff. To
/// avoid that, each session opens a single watch in advance and reuses it. Waiters in longer queues
/// are notified directly instead (`head_notify.rs`).
#[tokio::test]
async fn handoffs_between_sessions_need_no_new_watches_or_listings() {
    const SESSIONS: usize = 4;
    const ROUNDS: usize = 50;
    let server = EtcdServer::start(ServerOptions::default()).await;

    let mut tasks = tokio::task::JoinSet::new();
    for _ in 0..SESSIONS {
        let coordinator = coordinator(&server.endpoint()).await;
        tasks.spawn(async move {
            for _ in 0..ROUNDS {
                coordinator.mutex("a").lock().await.unwrap().release().await.unwrap();
            }
            coordinator
        });
    }
    let coordinators = timeout(Duration::from_secs(240), tasks.join_all()).await.expect("no waiter hangs");

    let metrics = server.metrics().await;
    // One transaction stores the format version, and one per session creates the session's key.
    let failed_fast_paths = received(&metrics, "Txn") - (1 + SESSIONS * (1 + ROUNDS * 2));
    // A session tries the fast path until it has waited once.
    assert!(failed_fast_paths < ROUNDS, "{failed_fast_paths}");

    // Each session watches the queue and its own key. Long holds on a busy machine add watches.
    let watches = received(&metrics, "Watch");
    let listings = listings(&metrics);
    assert!(watches < ROUNDS && listings < ROUNDS, "{watches} watches, {listings} listings");
    drop(coordinators);
}

/// A range read scans deleted keys too, until the history is compacted.
#[tokio::test]
#[ignore = "too slow for the regular CI checks"]
async fn repeated_acquisitions_reuse_the_same_keys() {
    const SESSIONS: usize = 3;
    const TASKS: usize = 2;
    const ROUNDS: usize = 30;
    let server = EtcdServer::start(ServerOptions::default()).await;

    let mut tasks = tokio::task::JoinSet::new();
    for _ in 0..SESSIONS {
        let coordinator = coordinator(&server.endpoint()).await;
        for _ in 0..TASKS {
            let mutex = coordinator.mutex("a");
            tasks.spawn(async move {
                for _ in 0..ROUNDS {
                    mutex.lock().await.unwrap().release().await.unwrap();
                }
            });
        }
    }
    timeout(Duration::from_secs(240), tasks.join_all()).await.expect("no waiter hangs");

    let all = WatchOptions::new().with_prefix().with_start_revision(1);
    let mut history = admin(&server).await.watch(format!("{}/", lock("a")), Some(all)).await.unwrap();
    let mut keys = HashSet::new();
    let mut changes = 0;
    while changes < SESSIONS * TASKS * ROUNDS * 2 {
        let answer = timeout(Duration::from_secs(10), history.message()).await.expect("all events arrive");
        for event in answer.unwrap().unwrap().events() {
            keys.insert(event.kv().unwrap().key().to_vec());
            changes += 1;
        }
    }

    assert_eq!(keys.len(), SESSIONS * TASKS);
}

/// A failed `try_acquire` has already listed the queue, so it needs no watch to find the cause.
#[tokio::test]
async fn a_failed_try_acquire_costs_one_listing_and_no_watch() {
    const CALLS: usize = 10;
    let server = EtcdServer::start(ServerOptions::default()).await;
    let holder = coordinator(&server.endpoint()).await;
    let other = coordinator(&server.endpoint()).await;
    let _permit = holder.semaphore("a", 1).acquire().await.unwrap();

    // Each session watches its own key, and the holder soon watches its entry. Each watch lists
    // once, and each session reads the format version.
    let watched = 3;
    let settled = async {
        loop {
            let metrics = server.metrics().await;
            if received(&metrics, "Watch") == watched && listings(&metrics) >= watched + 2 {
                return metrics;
            }
            sleep(Duration::from_millis(20)).await;
        }
    };
    let before = timeout(Duration::from_secs(30), settled).await.expect("three watches");

    for _ in 0..CALLS {
        assert!(is_busy(other.semaphore("a", 1).try_acquire().await));
    }
    assert!(is_busy(other.semaphore("a", 2).try_acquire().await));

    let after = server.metrics().await;
    for method in ["Watch", "Txn"] {
        assert_eq!(received(&after, method), received(&before, method), "{method}");
    }
    // A renewal in flight may be counted without its read, or the reverse.
    let listed = listings(&after) - listings(&before);
    assert!(listed.abs_diff(CALLS + 1) <= 1, "{listed} listings");
}

#[tokio::test]
async fn unused_watch_is_cancelled() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    let (_session, queue, ids) = open_queue(&server.endpoint(), TTL).await;
    enqueue(&*queue, &ids).await;
    contenders(&*queue).await;
    // The second watch is on the session's key.
    assert_eq!(watchers(&server).await, 2);
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert_eq!(watchers(&server).await, 2, "an idle watch stays open for a while");
    tokio::time::sleep(Duration::from_secs(9)).await;
    assert_eq!(watchers(&server).await, 1);
    // The next read reopens the watch and misses nothing.
    enqueue(&*queue, &ids).await;
    assert_eq!(contenders(&*queue).await.len(), 2);
    assert_eq!(watchers(&server).await, 2);
}

/// The queue exceeds both a listing page and the client's default message size limit.
#[tokio::test]
#[ignore = "too slow for the regular CI checks"]
async fn a_long_queue_is_listed_in_full() {
    const ENTRIES: usize = 4_500;
    let server = EtcdServer::start(ServerOptions::default()).await;
    let session = open(&server.endpoint(), TTL).await;
    let observer = open(&server.endpoint(), TTL).await;
    let ids = AttemptIds::new().unwrap();
    let name = lock("a");
    let queue = session.queue(&name);

    let mut orders = Vec::new();
    for _ in 0..ENTRIES / 50 {
        let attempts: Vec<_> = (0..50).map(|_| ids.next()).collect();
        let placed = attempts.iter().map(|attempt| async {
            let new = NewEntry { value: vec![b'x'; 2_000].into(), ..entry(*attempt) };
            match queue.enqueue(new).await.unwrap() {
                EnqueueOutcome::Placed { order, .. } => (order, *attempt),
                EnqueueOutcome::Busy => panic!("busy without `only_if_free`"),
            }
        });
        orders.extend(futures::future::join_all(placed).await);
    }

    orders.sort();
    let expected: Vec<_> = orders.iter().map(|(_, attempt)| *attempt).collect();
    assert_eq!(contenders(&*observer.queue(&name)).await, expected);
    let entries = observer.queue(&name).entries().await.unwrap();
    assert!(entries.iter().map(|entry| (entry.order, entry.attempt)).eq(orders));
}

/// On a busy machine, late non-blocking attempts succeed and slow waiters join the queue, so the
/// test repeats its cache misses until it gets a cheap round.
#[tokio::test(flavor = "multi_thread")]
async fn concurrent_cache_misses_cause_few_writes() {
    for (processes, callers) in [(3, 100), (30, 1)] {
        let server = EtcdServer::start(ServerOptions::default()).await;
        let endpoint = server.endpoint();
        let mut admin = admin(&server).await;
        let coordinators = join_all((0..processes).map(|_| coordinator(&endpoint))).await;
        let mut counts = async || {
            let revision = admin.get("any", None).await.unwrap().header().unwrap().revision();
            (revision, server.metrics().await.sum("etcd_server_proposals_committed_total") as usize)
        };

        until(async || {
            let before = counts().await;
            miss_concurrently(&coordinators, callers).await;
            let after = counts().await;

            // A failed `try_lock` is a proposal too.
            let revisions = after.0 - before.0;
            let proposals = after.1 - before.1;
            println!("{processes} x {callers}: {revisions} revisions, {proposals} proposals");
            revisions <= 30 && proposals <= 10 * processes
        })
        .await;
    }
}

/// Lets `callers` tasks of each coordinator ask an empty cache for the same value.
async fn miss_concurrently(coordinators: &[Coordinator], callers: usize) {
    let cache = &*Box::leak(Box::new(OnceLock::new()));
    let get = async |coordinator: &Coordinator| {
        let load = async move |_| {
            sleep(Duration::from_millis(200)).await;
            cache.set(42).map(|()| 42)
        };
        coordinator
            .single_flight("a")
            .get_or_load(async move || Ok(cache.get().copied()), load)
            .await
            .unwrap()
    };

    let values = join_all(coordinators.iter().cycle().take(coordinators.len() * callers).map(get)).await;
    assert!(values.iter().all(|value| *value == Ok(42)), "{values:?}");
}

/// If the machine stalls, the turns are interrupted once and the test repeats its additions. We
/// keep the number of additions small because such a round can cost a quadratic number of commits.
#[tokio::test]
async fn concurrent_counter_increments_cost_one_commit_each() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    let counter = coordinator(&server.endpoint()).await.counter("a");
    let commits = async || server.metrics().await.sum("etcd_server_proposals_committed_total");
    until(async || {
        let before = commits().await;
        join_all((0..40).map(|_| counter.add(1))).await;
        let each = (commits().await - before) / 40.0;
        println!("{each} commits per addition");
        (1.0..=1.2).contains(&each)
    })
    .await;
}
