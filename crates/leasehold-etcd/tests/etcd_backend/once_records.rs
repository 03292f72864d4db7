//! The growth of the database under a job with many occurrences.

use leasehold_fixtures::servers::{EtcdServer, ServerOptions};

use crate::fixture::*;

/// Returns the bytes in use, including old revisions.
async fn database_bytes(server: &EtcdServer) -> f64 {
    // Hashing the database commits the pending writes first.
    admin(server).await.hash().await.unwrap();
    server.metrics().await.sum("etcd_mvcc_db_total_size_in_use_in_bytes")
}

/// The server never compacts, as by default, and no record expires.
#[tokio::test]
#[ignore = "too slow for the regular CI checks"]
async fn database_size_grows_linearly_with_job_occurrences() {
    const HALF: usize = 2500;
    let server = EtcdServer::start(ServerOptions::default().arg("--quota-backend-bytes=16777216")).await;
    let coordinator = coordinator(&server.endpoint()).await;
    let empty = database_bytes(&server).await;

    let mut written = Vec::new();
    for minutes in [0..HALF, HALF..2 * HALF] {
        for minute in minutes {
            let time = format!("2026-12-{:02}T{:02}:{:02}", 1 + minute / 1440, minute / 60 % 24, minute % 60);
            let job = coordinator.once("sync").occurrence(time);
            assert!(job.run(async |_| Ok::<_, ()>("")).await.unwrap().unwrap().ran_here());
        }
        written.push(database_bytes(&server).await - empty);
    }

    let ratio = written[1] / written[0];
    let each = written[1] / (2 * HALF) as f64;
    println!("{written:?} bytes: {ratio:.3} times as many, {each:.0} per occurrence");
    assert!(ratio <= 2.2 && each < 1500.0);
    assert_eq!(coordinator.once("sync").history().await.unwrap().len(), 2 * HALF);
}
