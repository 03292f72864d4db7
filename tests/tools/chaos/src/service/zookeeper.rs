use std::path::PathBuf;
use std::time::Duration;

use async_trait::async_trait;
use leasehold_core::backend::sync::Mutex;
use leasehold_fixtures::servers::{ServerOptions, ZooKeeperCluster};
use leasehold_fixtures::services::end_zookeeper_session;
use tokio::time::timeout;
use zookeeper_client::Client;

use super::{Servers, Service, ServiceKind, ZOOKEEPER_TICK, any};
use crate::event_log::{EventLog, ObservedEntry};

/// The timeout of an administrative request.
const ADMIN_TIMEOUT: Duration = Duration::from_secs(3);

/// Three ZooKeeper servers.
#[derive(Debug)]
pub struct ZooKeeperService {
    cluster: ZooKeeperCluster,
    /// Each server's digest mismatch count at the last query.
    mismatches: Mutex<Vec<f64>>,
}

impl ZooKeeperService {
    /// Starts the cluster.
    pub async fn start(options: ServerOptions) -> Self {
        let cluster = ZooKeeperCluster::start(options.tick_time(ZOOKEEPER_TICK)).await;
        Self { cluster, mismatches: Mutex::default() }
    }

    async fn delete(&self, path: &str) -> Result<(), String> {
        let endpoints = self.cluster.endpoints().join(",");
        let delete = async {
            let client = Client::connect(&endpoints).await.map_err(|error| error.to_string())?;
            client.delete(path, None).await.map_err(|error| error.to_string())
        };
        timeout(ADMIN_TIMEOUT, delete)
            .await
            .unwrap_or_else(|_| Err(format!("no answer within {ADMIN_TIMEOUT:?}")))
    }

    /// Returns a server's data directory.
    fn data(&self, server: usize) -> PathBuf {
        self.cluster.node(server).dir().join("data/version-2")
    }

    /// Sends a four-letter command to each server.
    async fn query_all_servers(&self, word: &str) -> Vec<Result<String, String>> {
        let mut answers = Vec::new();
        for node in self.cluster.nodes() {
            let endpoint = node.endpoint();
            let asked = timeout(ADMIN_TIMEOUT, node.try_four_letter(word)).await;
            answers.push(match asked {
                Ok(answer) => answer.map_err(|error| format!("{endpoint}: {error}")),
                Err(_) => Err(format!("{endpoint}: no answer to {word}")),
            });
        }
        answers
    }
}

/// Extracts a number from a reply to `mntr`.
fn mntr_value(answer: &str, name: &str) -> Option<f64> {
    let mut fields = answer.lines().filter_map(|line| line.split_once('\t'));
    fields.find(|(key, _)| *key == name)?.1.trim().parse().ok()
}

#[async_trait]
impl Service for ZooKeeperService {
    fn kind(&self) -> ServiceKind {
        ServiceKind::ZooKeeper
    }

    fn servers(&self) -> &dyn Servers {
        &self.cluster
    }

    async fn serves(&self) -> bool {
        let asked = self.cluster.endpoints().into_iter().map(|endpoint| async move {
            // Opening a session needs a majority of the servers.
            let opened = Client::connect(&endpoint);
            matches!(timeout(ADMIN_TIMEOUT, opened).await, Ok(Ok(_)))
        });
        any(asked).await
    }

    async fn end_session(&self, session: &str) -> Result<(), String> {
        let mut why = String::new();
        for endpoint in self.cluster.endpoints() {
            match timeout(ADMIN_TIMEOUT, end_zookeeper_session(&endpoint, session)).await {
                Ok(Ok(())) => return Ok(()),
                Ok(Err(error)) => why = error.to_string(),
                Err(_) => why = format!("no reply from {endpoint}"),
            }
        }
        Err(why)
    }

    async fn delete_entry(&self, entry: &ObservedEntry) -> Result<(), String> {
        self.delete(&entry.key).await
    }

    /// Imitates the cleanup of a container. The next contender recreates the directory, and the
    /// sequence numbers restart.
    async fn delete_directory(&self, lock: &str) -> Result<(), String> {
        self.delete(&format!("/{lock}")).await
    }

    /// Returns a follower that differs from the leader, or the leader if all followers differ.
    async fn diverged_server(&self) -> Option<usize> {
        let answers = self.query_all_servers("mntr").await;
        let count = |answer: &String| mntr_value(answer, "zk_digest_mismatches_count").unwrap_or_default();
        let counts: Vec<f64> = answers.iter().map(|answer| answer.as_ref().map_or(0.0, count)).collect();
        let before = std::mem::replace(&mut *self.mismatches.lock(), counts.clone());
        // The count is cumulative since the server's start.
        let more = |server: &usize| counts[*server] > before.get(*server).copied().unwrap_or_default();
        let differing: Vec<usize> = (0..counts.len()).filter(more).collect();
        match differing[..] {
            [] => None,
            [follower] => Some(follower),
            _ => answers.iter().position(|answer| {
                answer.as_ref().is_ok_and(|text| text.contains("zk_server_state\tleader"))
            }),
        }
    }

    fn wipe(&self, server: usize) {
        let data = self.data(server);
        if let Err(error) = std::fs::remove_dir_all(&data) {
            panic!("cannot remove {}: {error}", data.display());
        }
    }

    fn start_event_log(&self, event_log: EventLog) {
        let logs = (0..self.cluster.endpoints().len()).map(|server| self.data(server));
        crate::event_log::zookeeper::start(logs.collect(), &event_log);
    }

    /// The leader knows all sessions, and every server all ephemeral nodes.
    async fn leftovers(&self, namespace: &str) -> Result<Vec<String>, String> {
        let mut left = Vec::new();
        for dump in self.query_all_servers("dump").await {
            for line in dump?.lines().filter(|line| line.starts_with('\t')).map(str::trim) {
                let is_session = line.strip_prefix("0x").is_some_and(|id| !id.contains(' '));
                if line.starts_with(&format!("/{namespace}/")) || is_session {
                    left.push(line.to_owned());
                }
            }
        }
        left.sort_unstable();
        left.dedup();
        Ok(left)
    }

    async fn watches(&self) -> Vec<String> {
        let mut left = Vec::new();
        for (server, summary) in self.query_all_servers("wchs").await.into_iter().enumerate() {
            let count = summary
                .as_deref()
                .ok()
                .and_then(|text| text.lines().find_map(|l| l.strip_prefix("Total watches:")));
            match count {
                Some("0") => {}
                Some(count) => left.push(format!("{count} watches at server {server}")),
                None => left.push(format!("server {server} does not report its watches: {summary:?}")),
            }
        }
        left
    }

    async fn object_counts(&self, _namespace: &str) -> Vec<(String, f64)> {
        let answers: Result<Vec<String>, String> = self.query_all_servers("mntr").await.into_iter().collect();
        let Ok(answers) = answers else { return Vec::new() };
        let sum = |name: &str| answers.iter().filter_map(|answer| mntr_value(answer, name)).sum();
        vec![("nodes".to_owned(), sum("zk_znode_count")), ("watches".to_owned(), sum("zk_watch_count"))]
    }
}
