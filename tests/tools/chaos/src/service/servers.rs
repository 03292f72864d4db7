//! Control of server processes, for any service.

use std::path::PathBuf;
use std::time::Duration;

use async_trait::async_trait;
use leasehold_fixtures::servers::{Cluster, Server, Service};
use tokio::time::timeout;

/// The servers of a run, by number.
#[async_trait]
pub trait Servers: Send + Sync {
    /// Returns each server's direct address, without a proxy.
    fn endpoints(&self) -> Vec<String>;

    /// Returns the number of servers, including servers that the workers do not connect to.
    fn count(&self) -> usize {
        self.endpoints().len()
    }

    /// Returns the directory with a server's data and log.
    fn dir(&self, server: usize) -> PathBuf;

    /// Returns a server's process ID, or `None` after a kill.
    fn pid(&self, server: usize) -> Option<u32>;

    /// Kills a server with SIGKILL.
    async fn kill(&self, server: usize);

    /// Restarts a server with its data, without waiting for readiness.
    async fn respawn(&self, server: usize);

    /// Waits until all servers are ready and have a leader.
    async fn ready(&self);

    /// Waits until a server is ready (`true`) or has exited (`false`).
    async fn ready_or_exited(&self, server: usize) -> bool;

    /// Stops a server with SIGSTOP.
    fn pause(&self, server: usize);

    /// Resumes a paused server.
    fn resume(&self, server: usize);

    /// Returns the leader, if found within two seconds.
    async fn leader(&self) -> Option<usize>;
}

#[async_trait]
impl<S: Service> Servers for Cluster<S> {
    fn endpoints(&self) -> Vec<String> {
        self.endpoints()
    }

    fn dir(&self, server: usize) -> PathBuf {
        self.node(server).dir().to_owned()
    }

    fn pid(&self, server: usize) -> Option<u32> {
        self.node(server).pid()
    }

    async fn kill(&self, server: usize) {
        self.node(server).kill().await;
    }

    async fn respawn(&self, server: usize) {
        self.node(server).respawn().await;
    }

    async fn ready(&self) {
        self.ready().await;
    }

    async fn ready_or_exited(&self, server: usize) -> bool {
        self.node(server).ready_or_exited().await
    }

    fn pause(&self, server: usize) {
        self.node(server).pause();
    }

    fn resume(&self, server: usize) {
        self.node(server).resume();
    }

    async fn leader(&self) -> Option<usize> {
        timeout(Duration::from_secs(2), self.leader()).await.ok()
    }
}

/// A single server counts as the leader.
#[async_trait]
impl<S: Service> Servers for Server<S> {
    fn endpoints(&self) -> Vec<String> {
        vec![self.endpoint()]
    }

    fn dir(&self, _server: usize) -> PathBuf {
        self.dir().to_owned()
    }

    fn pid(&self, _server: usize) -> Option<u32> {
        self.pid()
    }

    async fn kill(&self, _server: usize) {
        self.kill().await;
    }

    async fn respawn(&self, _server: usize) {
        self.respawn().await;
    }

    async fn ready(&self) {
        self.ready().await;
    }

    async fn ready_or_exited(&self, _server: usize) -> bool {
        self.ready_or_exited().await
    }

    fn pause(&self, _server: usize) {
        self.pause();
    }

    fn resume(&self, _server: usize) {
        self.resume();
    }

    async fn leader(&self) -> Option<usize> {
        Some(0)
    }
}

/// The servers of a file. No fault of a server supports such a service.
pub(super) struct NoServers;

#[async_trait]
impl Servers for NoServers {
    fn endpoints(&self) -> Vec<String> {
        Vec::new()
    }

    fn dir(&self, server: usize) -> PathBuf {
        unreachable!("there is no server {server}")
    }

    fn pid(&self, _server: usize) -> Option<u32> {
        None
    }

    async fn kill(&self, _server: usize) {}

    async fn respawn(&self, _server: usize) {}

    async fn ready(&self) {}

    async fn ready_or_exited(&self, _server: usize) -> bool {
        false
    }

    fn pause(&self, _server: usize) {}

    fn resume(&self, _server: usize) {}

    async fn leader(&self) -> Option<usize> {
        None
    }
}
