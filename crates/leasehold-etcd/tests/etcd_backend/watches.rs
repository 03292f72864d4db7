//! Watches that are created at the same time.

use futures::future::join_all;
use leasehold_core::backend::{AttemptIds, QueueScope};
use leasehold_fixtures::servers::{EtcdServer, ServerOptions};
use leasehold_testkit::soon;

use crate::fixture::*;

/// The gRPC proxy confirms a watch early if another client already watches the same keys.
#[tokio::test]
#[ignore = "needs an idle machine"]
async fn each_watch_gets_its_own_events_although_replies_are_reordered() {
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
