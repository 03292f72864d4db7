//! The commits and writes caused by concurrent non-blocking acquisitions.

use std::time::Duration;

use etcd_client::{EventType, WatchOptions};
use futures::future::join_all;
use leasehold_core::OptionalExt;
use leasehold_core::backend::{AttemptIds, Contender, Contenders, EnqueueOutcome, Mode, NewEntry};
use leasehold_fixtures::long_timeout_builder;
use leasehold_fixtures::servers::{EtcdServer, ServerOptions};
use leasehold_testkit::soon;

use crate::fixture::*;

const CALLS: usize = 200;

async fn commits(server: &EtcdServer) -> usize {
    server.metrics().await.sum("etcd_server_proposals_committed_total") as usize
}

/// Runs [`CALLS`] concurrent calls, and checks the number of grants and of commits.
async fn check<G>(server: &EtcdServer, what: &str, grants: usize, call: impl AsyncFn(usize) -> Option<G>) {
    let before = commits(server).await;
    let guards: Vec<G> = join_all((0..CALLS).map(|index| call(index))).await.into_iter().flatten().collect();
    let commits = commits(server).await - before;
    println!("{what}: {} grants, {commits} commits", guards.len());
    assert_eq!(guards.len(), grants, "{what}");
    // One winner per round costs about 50 commits per call.
    assert!(commits <= 8 * CALLS, "{what}: {commits} commits");
    // Releases would count as commits of the next check.
    std::mem::forget(guards);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for the regular CI checks"]
async fn concurrent_calls_cost_only_a_few_commits_each() {
    for sessions in [1, 20] {
        let server = EtcdServer::start(ServerOptions::default()).await;
        let connect = async |_| {
            let builder = long_timeout_builder(backend(&server.endpoint())).ttl(Duration::from_secs(600));
            builder.request_timeout(Duration::from_secs(60)).connect().await.unwrap()
        };
        let coordinators = join_all((0..sessions).map(connect)).await;

        let coordinator = |index: usize| &coordinators[index % sessions];
        let permits = async |index, name: &str, count: usize, limit: usize| {
            coordinator(index)
                .semaphore(name, limit as u32)
                .try_acquire_many(count as u32)
                .await
                .optional()
                .unwrap()
        };

        check(&server, "spare permits", CALLS, async |i| permits(i, "a", 1, 1_000).await).await;
        check(&server, "no spare permit", CALLS, async |i| permits(i, "b", 1, CALLS).await).await;
        check(&server, "too few permits", 50, async |i| permits(i, "c", 1, 50).await).await;
        check(&server, "weights", CALLS, async |i| permits(i, "d", 1 + i % 5, 3 * CALLS).await).await;
        check(&server, "two limits", CALLS, async |i| permits(i, "e", 1, 1_000 + i % 2).await).await;

        let _large = permits(0, "f", 10_000, 10_000 + CALLS).await;
        check(&server, "a large holder", CALLS, async |i| permits(i, "f", 1, 10_000 + CALLS).await).await;

        let try_or_wait = async |i| match i % 2 {
            0 => permits(i, "g", 1, 1_000).await,
            _ => coordinator(i).semaphore("g", 1_000).acquire().await.ok(),
        };
        check(&server, "try_acquire among waiters", CALLS, try_or_wait).await;

        check(&server, "readers", CALLS, async |i| {
            coordinator(i).rw_lock("h").try_read().await.optional().unwrap()
        })
        .await;
        check(&server, "a mutex", 1, async |i| {
            coordinator(i).mutex("i").try_lock().await.optional().unwrap()
        })
        .await;
    }
}

/// An entry that is written and withdrawn again could make another `try_lock` fail.
#[tokio::test(flavor = "multi_thread")]
async fn try_lock_writes_an_entry_only_if_it_can_be_granted() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    let session = open(&server.endpoint(), TTL).await;
    let ids = AttemptIds::new().unwrap();
    let permits = |count, limit| Mode::Permits { count, limit, marked: false };
    let mixes = [
        vec![permits(1, 20)],
        vec![permits(1, 20), permits(7, 20), permits(2, 20), permits(3, 20)],
        vec![permits(1, 20), permits(1, 2), permits(1, 200)],
        vec![Mode::Shared, Mode::Shared, Mode::Exclusive, permits(1, 20)],
    ];

    for (index, modes) in mixes.iter().enumerate() {
        let path = lock(&index.to_string());
        let tries = modes.iter().cycle().take(40).map(async |&mode| {
            let new = NewEntry { mode, only_if_free: true, ..entry(ids.next()) };
            session.queue(&path).enqueue(new).await.unwrap()
        });
        let outcomes = join_all(tries).await;

        let placed = outcomes.iter().filter(|outcome| matches!(outcome, EnqueueOutcome::Placed { .. }));
        let entries = session.queue(&path).entries().await.unwrap();
        let mut ahead = Contenders::default();
        assert_eq!(entries.len(), placed.count());
        for entry in &entries {
            assert!(ahead.admits(entry.mode), "{entries:?}");
            let attempt = entry.attempt;
            let position = entry.order;
            let mode = entry.mode;
            ahead.insert(Contender { attempt, position, mode });
        }

        let mut admin = admin(&server).await;
        admin.put(format!("{path}/end"), "", None).await.unwrap();
        let all = WatchOptions::new().with_prefix().with_start_revision(1);
        let mut history = admin.watch(format!("{path}/"), Some(all)).await.unwrap();
        let mut events = Vec::new();
        while events.len() <= entries.len() {
            events.extend_from_slice(soon(history.message()).await.unwrap().unwrap().events());
        }
        assert!(events.iter().all(|event| event.event_type() == EventType::Put));
    }
}
