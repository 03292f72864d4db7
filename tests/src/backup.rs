//! Backups of a server's data directory.

use std::fs;
use std::process::Command;

use leasehold_testkit::servers::{Server, Service};

/// Stops the server, copies its data and starts the server again.
pub async fn back_up<S: Service>(server: &Server<S>) {
    server.kill().await;
    let copied = Command::new("cp").args(["-a", "data", "backup"]).current_dir(server.dir()).status();
    assert!(copied.unwrap().success());
    server.restart().await;
}

/// Restarts the server with the data from [`back_up`].
pub async fn restore<S: Service>(server: &Server<S>) {
    server.kill().await;
    let data = server.dir().join("data");
    fs::remove_dir_all(&data).unwrap();
    fs::rename(server.dir().join("backup"), data).unwrap();
    server.restart().await;
}
