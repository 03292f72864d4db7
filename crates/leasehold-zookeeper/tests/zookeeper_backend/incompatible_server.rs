//! A server that speaks only part of ZooKeeper's protocol.

use leasehold_core::backend::LockBackend;
use leasehold_zookeeper::{ZooKeeperBackend, ZooKeeperConfig};

use crate::fixture::*;
use crate::request_log::RequestLog;

const GET_EPHEMERALS: i32 = 103;

/// ClickHouse Keeper closes the connection when it gets an unknown request.
#[tokio::test]
async fn a_server_without_get_ephemerals_is_rejected_with_a_hint() {
    let relay = RequestLog::start_without(server().await.endpoint(), Some(GET_EPHEMERALS)).await;
    let backend = ZooKeeperBackend::new(ZooKeeperConfig::new([&relay.endpoint])).unwrap();

    let mut errors = Vec::new();
    for _ in 0..10 {
        errors.push(backend.open_session(options(&namespace())).await.map(drop).unwrap_err());
    }

    // On a busy machine, a connection can fail earlier.
    let explained = errors.iter().find(|error| error.message().contains("dropped the getEphemerals request"));
    let remedy = explained.and_then(|error| error.remedy());
    assert_eq!(remedy, Some("use Apache ZooKeeper 3.9.7 or later"), "{errors:?}");
}
