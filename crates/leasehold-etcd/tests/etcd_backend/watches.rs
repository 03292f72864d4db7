//! Watches that are created concurrently, fall behind or reach the wrong cluster.

use futures::future::{join_all, try_join_all};
use leasehold_core::backend::{AttemptIds, QueueScope};
use leasehold_fixtures::servers::{EtcdServer, ServerOptions};
use leasehold_fixtures::{relay, until};
use leasehold_testkit::soon;
use tokio::net::TcpListener;

use crate::fixture::*;

/// The gRPC proxy confirms a watch early if another client already watches the same keys.
#[tokio::test]
#[ignore = "needs an idle machine"]
async fn events_reach_the_right_watch_when_replies_are_reordered() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    let proxy = GrpcProxy::start(&server).await;
    let earlier = open(&proxy.endpoint, TTL).await;
    let later = open(&proxy.endpoint, TTL).await;
    let writer = open(&server.endpoint(), TTL).await;
    let ids = AttemptIds::new().unwrap();
    let paths: Vec<_> = (0..200).map(|number| lock(&number.to_string())).collect();
    let attempts = join_all(paths.iter().map(async |path| enqueue(&*writer.queue(path), &ids).await)).await;
    join_all(paths.iter().step_by(2).map(async |path| contenders(&*earlier.queue(path)).await)).await;
    let handoffs = paths.iter().zip(attempts).map(async |(path, attempt)| {
        let queue = later.queue(path);
        assert_eq!(contenders(&*queue).await, [attempt]);
        withdraw(&*writer.queue(path), attempt).await;
        queue.wait(QueueScope::Whole, entry_target(attempt)).await.unwrap();
    });
    soon(join_all(handoffs)).await;
}

/// etcd sends the event without the deleted value, which is what identifies the entry.
#[tokio::test]
async fn a_lagging_watch_does_not_miss_a_deletion_that_was_compacted() {
    assert_compacted_deletion_is_seen(0).await;
}

/// The backlog overflows etcd's buffer, so it has to cancel the watch. If the client reads slowly,
/// older servers silently skip the events instead (etcd issue 17529).
#[tokio::test]
#[ignore = "needs etcd 3.4.31, 3.5.13 or later: ci/nightly.sh versions runs it"]
async fn a_watch_cancelled_by_a_compaction_does_not_miss_a_deletion() {
    assert_compacted_deletion_is_seen(1_100).await;
}

async fn assert_compacted_deletion_is_seen(backlog: usize) {
    let (server, proxy) = server_behind_proxy().await;
    let holder = open_with_long_timeouts(backend(&server.endpoint())).await;
    let watcher = open_with_long_timeouts(backend(&proxy.endpoint())).await;
    let queue = watcher.queue(&lock("a"));
    let attempt = enqueue(&*holder.queue(&lock("a")), &AttemptIds::new().unwrap()).await;
    assert_eq!(contenders(&*queue).await, [attempt]);

    let admin = admin(&server).await;
    let put = async |name: String, bytes| {
        admin.kv_client().put(format!("{}/{name}", lock("a")), vec![0; bytes], None).await
    };

    // The large values fill the stream's flow control window, so the later events pile up.
    proxy.hold_replies();
    for number in 0..5 {
        put(format!("large{number}"), 1_000_000).await.unwrap();
    }
    try_join_all((0..backlog).map(|number| put(format!("small{number}"), 0))).await.unwrap();

    withdraw(&*holder.queue(&lock("a")), attempt).await;
    compact(&server).await;
    proxy.heal();

    soon(queue.wait(QueueScope::Whole, entry_target(attempt))).await.unwrap();
    until(async || contenders(&*queue).await.is_empty()).await;
}

/// Forwards the connections that arrive at `listener` to `server` while `work` runs.
async fn routed_to<T>(server: &EtcdServer, listener: &TcpListener, work: impl Future<Output = T>) -> T {
    tokio::select! {
        output = work => output,
        never = relay(listener, server.endpoint()) => match never {},
    }
}

#[tokio::test]
async fn a_watch_is_not_kept_open_on_another_cluster() {
    let start = || EtcdServer::start(ServerOptions::default());
    let (ours, other) = tokio::join!(start(), start());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = listener.local_addr().unwrap().to_string();
    let holder = open_with_long_timeouts(backend(&ours.endpoint())).await;
    let attempt = enqueue(&*holder.queue(&lock("a")), &AttemptIds::new().unwrap()).await;
    let watcher = routed_to(&ours, &listener, open_with_long_timeouts(backend(&endpoint))).await;

    let waiting = spawn_watch(watcher.queue(&lock("a")), attempt);
    let streams_abandoned = until(async || handled_requests(&other, "Watch").await >= 3);
    routed_to(&other, &listener, streams_abandoned).await;
    assert!(!waiting.is_finished(), "the waiter trusted the other cluster's empty queue");

    withdraw(&*holder.queue(&lock("a")), attempt).await;
    routed_to(&ours, &listener, soon(waiting)).await.unwrap().unwrap();
}
