//! etcd's sample is a snapshot, so it keeps its revisions.

use std::fs;
use std::path::Path;

use leasehold_etcd::EtcdScheme;
use leasehold_fixtures::servers::{EtcdServer, ServerOptions};
use leasehold_stored_data::{backend_at, check_records, check_tokens, sample_dirs};

/// The length of the SHA-256 hash that follows the database in a snapshot.
const HASH_BYTES: usize = 32;

/// The database key for the index of the last Raft entry that was applied. Its value follows it.
const APPLIED_INDEX: &[u8] = b"consistent_index";

/// Starts a new cluster with the snapshot's database. The tool that normally does this depends on
/// etcd's version, and isn't installed with the server.
async fn restore(snapshot: &Path) -> EtcdServer {
    let mut database = fs::read(snapshot).unwrap();
    database.truncate(database.len() - HASH_BYTES);

    // The new cluster's Raft log starts again, and etcd would skip its entries up to the old index.
    // Unused pages can contain more copies of the key.
    for end in APPLIED_INDEX.len()..database.len() {
        if database[..end].ends_with(APPLIED_INDEX) {
            database[end..][..size_of::<u64>()].fill(0);
        }
    }

    let server = EtcdServer::start(ServerOptions::default()).await;
    server.kill().await;
    let member = server.dir().join("data/member");
    fs::remove_dir_all(&member).unwrap();
    fs::create_dir_all(member.join("snap")).unwrap();
    fs::write(member.join("snap/db"), database).unwrap();
    server.restart().await;
    server
}

#[tokio::test]
async fn samples_open() {
    for dir in sample_dirs("etcd") {
        let server = restore(&dir.join("snapshot.db")).await;
        let backend = backend_at(EtcdScheme, &format!("etcd://{}", server.endpoint()));

        check_tokens(&backend).await;
        check_records(&backend).await;
    }
}
