use std::time::Duration;

use super::options::ServerOptions;
use super::server::{Server, Service, poll_until_ok, start_members};

const MEMBERS: usize = 3;

/// The interval between checks for a leader.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A replicated cluster of three servers.
#[derive(Debug)]
pub struct Cluster<S> {
    nodes: Vec<Server<S>>,
}

impl<S: Service> Cluster<S> {
    /// Starts three servers and waits until they are ready and have a leader.
    ///
    /// # Panics
    /// See [`Server::start`].
    pub async fn start(options: ServerOptions) -> Self {
        let nodes = start_members(&options, MEMBERS).await.unwrap_or_else(|error| error.panic());
        let cluster = Self { nodes };
        cluster.leader().await;
        cluster
    }

    /// Returns the client address of each server, in index order.
    pub fn endpoints(&self) -> Vec<String> {
        self.nodes.iter().map(Server::endpoint).collect()
    }

    /// Returns the server at `index`.
    ///
    /// # Panics
    /// If `index` is out of range.
    pub fn node(&self, index: usize) -> &Server<S> {
        &self.nodes[index]
    }

    /// Returns all servers.
    pub fn nodes(&self) -> &[Server<S>] {
        &self.nodes
    }

    /// Waits until every server is ready and the cluster has a leader.
    ///
    /// # Panics
    /// If a server is not ready, or no leader is elected, within two minutes.
    pub async fn ready(&self) {
        for node in &self.nodes {
            node.ready().await;
        }
        self.leader().await;
    }

    /// Waits until exactly one server reports being the leader, and returns its index. Killed and
    /// paused servers do not count.
    ///
    /// # Panics
    /// If there is no single leader within two minutes.
    pub async fn leader(&self) -> usize {
        poll_until_ok(POLL_INTERVAL, || async {
            let mut leaders = Vec::new();
            for (index, node) in self.nodes.iter().enumerate() {
                if node.is_leader().await {
                    leaders.push(index);
                }
            }
            match leaders[..] {
                [leader] => Ok(leader),
                _ => Err(format!("{} has leaders {leaders:?}", S::NAME)),
            }
        })
        .await
    }

    /// Kills all servers and restarts them with their data. Waits until they are ready and have a
    /// leader.
    ///
    /// # Panics
    /// If [`ready`](Self::ready) panics, or a process cannot be killed or started.
    pub async fn restart(&self) {
        for node in &self.nodes {
            node.kill().await;
        }
        for node in &self.nodes {
            node.respawn().await;
        }
        self.ready().await;
    }
}
