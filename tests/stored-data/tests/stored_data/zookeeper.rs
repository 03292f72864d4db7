//! ZooKeeper's sample is a snapshot, so it keeps its transaction ids.

use std::fs;
use std::path::Path;

use leasehold_fixtures::servers::{ServerOptions, ZooKeeperServer};
use leasehold_stored_data::{backend_at, check_records, check_tokens, sample_dirs};
use leasehold_zookeeper::ZooKeeperScheme;

async fn restore(sample: &Path) -> ZooKeeperServer {
    let server = ZooKeeperServer::start(ServerOptions::default()).await;
    server.kill().await;

    let data = server.dir().join("data/version-2");
    fs::remove_dir_all(&data).unwrap();
    fs::create_dir(&data).unwrap();
    for snapshot in sample.read_dir().unwrap().map(Result::unwrap) {
        fs::copy(snapshot.path(), data.join(snapshot.file_name())).unwrap();
    }

    server.restart().await;
    server
}

#[tokio::test]
async fn samples_open() {
    for dir in sample_dirs("zookeeper") {
        let server = restore(&dir).await;
        let backend = backend_at(ZooKeeperScheme, &format!("zookeeper://{}", server.endpoint()));

        check_tokens(&backend).await;
        check_records(&backend).await;
    }
}
