use std::time::{Duration, Instant};

use super::error::StartError;
use super::options::ServerOptions;
use super::server::{Server, Service, start_members};
use crate::test_timeout::TEST_TIMEOUT;

/// How many servers a cluster has.
const MEMBERS: usize = 3;

/// Between two looks for a leader.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Three servers that replicate each other.
#[derive(Debug)]
pub struct Cluster<S> {
    nodes: Vec<Server<S>>,
}

impl<S: Service> Cluster<S> {
    /// Starts three servers and waits until they serve and one of them leads.
    ///
    /// # Panics
    /// As [`Server::start`].
    pub async fn start(options: ServerOptions) -> Self {
        Self::try_start(options).await.unwrap_or_else(|error| error.panic())
    }

    /// As [`start`](Self::start), without panicking over what [`StartError`] tells.
    ///
    /// # Errors
    /// See [`StartError`].
    pub async fn try_start(options: ServerOptions) -> Result<Self, StartError> {
        let cluster = Self { nodes: start_members(&options, MEMBERS).await? };
        cluster.leader().await;
        Ok(cluster)
    }

    /// Where clients connect, in the order of the nodes.
    pub fn endpoints(&self) -> Vec<String> {
        self.nodes.iter().map(Server::endpoint).collect()
    }

    /// One of the servers.
    ///
    /// # Panics
    /// If there are not so many.
    pub fn node(&self, index: usize) -> &Server<S> {
        &self.nodes[index]
    }

    /// All of them.
    pub fn nodes(&self) -> &[Server<S>] {
        &self.nodes
    }

    /// Returns when every server serves and one of them leads.
    ///
    /// # Panics
    /// If one does not serve, or none leads, within two minutes.
    pub async fn ready(&self) {
        for node in &self.nodes {
            node.ready().await;
        }
        self.leader().await;
    }

    /// The index of the leader; waits while there is none, and while two take themselves for it.
    /// A server that is killed or stopped counts as none.
    ///
    /// # Panics
    /// After two minutes.
    pub async fn leader(&self) -> usize {
        let deadline = Instant::now() + TEST_TIMEOUT;
        loop {
            let mut leaders = Vec::new();
            for (index, node) in self.nodes.iter().enumerate() {
                if node.is_leader().await {
                    leaders.push(index);
                }
            }
            if let [leader] = leaders[..] {
                return leader;
            }
            assert!(Instant::now() < deadline, "{} has leaders {leaders:?} after {TEST_TIMEOUT:?}", S::NAME);
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Kills every server and starts them all again over their data; returns when they serve and one leads.
    ///
    /// # Panics
    /// As [`ready`](Self::ready), or if the machine refuses.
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
