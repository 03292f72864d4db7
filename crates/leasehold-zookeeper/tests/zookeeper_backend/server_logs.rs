//! Saves the servers' logs and data after a failed test, in case it hit a ZooKeeper bug.

use std::fs;
use std::path::Path;
use std::process::Command;

use leasehold_fixtures::servers::{ServerOptions, ZooKeeperCluster};

/// Returns options that make the servers log their elections and keep small transaction logs.
pub(crate) fn server_options() -> ServerOptions {
    ServerOptions::default()
        .arg("-Dorg.slf4j.simpleLogger.defaultLogLevel=info")
        .arg("-Dzookeeper.preAllocSize=1024")
}

/// Prints the servers' digest mismatches, and copies their logs and data to `target/logs`.
pub(crate) async fn save(cluster: &ZooKeeperCluster, name: &str) {
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("logs").join("zookeeper").join(name);
    fs::create_dir_all(&folder).unwrap();

    for server in cluster.nodes() {
        let metrics = server.try_four_letter("mntr").await.unwrap_or_default();
        let mismatches = metrics.lines().find(|line| line.starts_with("zk_digest_mismatches_count"));
        eprintln!("{}: {}", server.endpoint(), mismatches.unwrap_or("no answer"));
    }

    for (server, id) in cluster.nodes().iter().zip(1..) {
        let copy = folder.join(format!("server-{id}"));
        let status = Command::new("cp").arg("-r").arg(server.dir()).arg(&copy).status();
        if status.as_ref().is_ok_and(|status| status.success()) {
            eprintln!("{}: the log and the data are in {}", server.endpoint(), copy.display());
        } else {
            eprintln!("{}: cannot copy the log and the data: {status:?}", server.endpoint());
        }
    }
}
