//! Helpers to build and command the programs of other lock clients.

use std::path::Path;

use leasehold_testkit::process::Worker;
use tokio::process::Command;

/// Runs a build script of `ci/` and returns the printed path.
pub async fn build_peer(script: &str, arguments: &[&str]) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../ci").join(script);
    let made = Command::new(path).args(arguments).output().await.expect(script);
    assert!(made.status.success(), "{script} failed: {}", String::from_utf8_lossy(&made.stderr));
    String::from_utf8_lossy(&made.stdout).trim().to_owned()
}

/// Sends a command to the peer and returns the reply.
pub async fn request(peer: &mut Worker, line: &str) -> String {
    peer.send(line).await;
    peer.line().await.expect("the peer is running")
}
