use std::process::Command;

use super::context::LaunchContext;
use super::error::StartError;
use super::options::ServerOptions;
use super::redis::{Redis, RedisProtocol, server_command, try_command};
use super::resp::RedisReply;
use super::server::kind::ServerKind;
use super::server::{POLL_INTERVAL, Server, poll_until_ok, start_members};

const SLOTS: usize = 16_384;

/// The number of primaries, which share the slots equally.
const PRIMARIES: usize = 3;

/// The [`Service`](super::Service) type for a Redis Cluster node.
#[derive(Debug, Clone, Copy)]
pub enum RedisNode {}

impl RedisProtocol for RedisNode {}

impl ServerKind for RedisNode {
    const NAME: &'static str = "redis-node";
    const PEER_PORTS: usize = 1;
    const FOREIGN_ENV_PREFIX: Option<&'static str> = Some("REDIS_");

    /// Configures a node that is not in a cluster yet.
    fn command(context: &LaunchContext) -> Result<Command, StartError> {
        let bus = context.ports().peers[0].number().to_string();
        let settings = ["--cluster-enabled", "yes", "--cluster-port", &bus, "--cluster-node-timeout", "1500"];
        server_command(context, &settings)
    }

    async fn is_serving(endpoint: &str) -> bool {
        Redis::is_serving(endpoint).await
    }

    async fn is_leader(endpoint: &str) -> bool {
        Redis::is_leader(endpoint).await
    }
}

/// A Redis Cluster of three primaries, each with a third of the slots, and optional Redis replicas.
#[derive(Debug)]
pub struct RedisCluster {
    nodes: Vec<Server<RedisNode>>,
}

impl RedisCluster {
    /// Starts three primaries, and a Redis replica for each of the first `replicas` (0 to 3)
    /// primaries. Waits until every node reports a healthy cluster.
    ///
    /// A node counts as failed after 1.5 s without a reply.
    ///
    /// # Panics
    /// See [`Server::start`].
    pub async fn start(options: ServerOptions, replicas: usize) -> Self {
        let nodes = start_members(&options, PRIMARIES + replicas).await.unwrap_or_else(|error| error.panic());
        let cluster = Self { nodes };
        cluster.form().await;
        cluster
    }

    /// Returns all nodes: the three initial primaries, then their Redis replicas.
    pub fn nodes(&self) -> &[Server<RedisNode>] {
        &self.nodes
    }

    /// Consumes the cluster and returns its nodes.
    pub fn into_nodes(self) -> Vec<Server<RedisNode>> {
        self.nodes
    }

    /// Returns the addresses of the nodes.
    pub fn endpoints(&self) -> Vec<String> {
        self.nodes.iter().map(Server::endpoint).collect()
    }

    /// Waits until all running nodes agree on the primary for `hash_tag`, and returns the primary.
    ///
    /// # Panics
    /// If the nodes do not agree within two minutes.
    pub async fn primary_of(&self, hash_tag: &str) -> &Server<RedisNode> {
        poll_until_ok(POLL_INTERVAL, || async {
            let mut reported = Vec::new();
            for node in self.nodes.iter().filter(|node| node.is_running()) {
                reported.push(slot_owner(node, hash_tag).await);
            }
            reported.dedup();
            if let [Some(endpoint)] = reported.as_slice()
                && let Some(node) = self.nodes.iter().find(|node| node.endpoint() == *endpoint)
                && node.is_leader().await
            {
                return Ok(node);
            }
            Err(format!("no primary; reported: {reported:?}"))
        })
        .await
    }

    /// Moves the slot of `hash_tag` and its keys to another node, like
    /// `redis-cli --cluster reshard`.
    ///
    /// `between` is awaited after half of the keys have moved, and again after all keys have moved.
    /// Then the slot is reassigned.
    ///
    /// # Panics
    /// If a node rejects a command.
    ///
    /// # Cancel safety
    /// Cancelling may leave the slot partly moved.
    pub async fn move_slot(&self, hash_tag: &str, to: &Server<RedisNode>, mut between: impl AsyncFnMut()) {
        let from = self.primary_of(hash_tag).await;
        let slot = from.command(&["CLUSTER", "KEYSLOT", &format!("{{{hash_tag}}}")]).await.text();
        let (from_id, to_id) = (id(from).await, id(to).await);
        to.command(&["CLUSTER", "SETSLOT", &slot, "IMPORTING", &from_id]).await;
        from.command(&["CLUSTER", "SETSLOT", &slot, "MIGRATING", &to_id]).await;
        let to_endpoint = to.endpoint();
        let (host, port) = to_endpoint.split_once(':').unwrap_or((&to_endpoint, ""));
        let mut halves = 2;
        loop {
            let count: usize =
                from.command(&["CLUSTER", "COUNTKEYSINSLOT", &slot]).await.text().parse().unwrap_or(0);
            if count == 0 {
                break;
            }
            let half = count.div_ceil(halves).to_string();
            halves = 1;
            let keys = from.command(&["CLUSTER", "GETKEYSINSLOT", &slot, &half]).await.texts();
            let start = ["MIGRATE", host, port, "", "0", "5000", "KEYS"].map(str::to_owned);
            from.command(&[&start[..], &keys].concat()).await;
            between().await;
        }
        for node in [to, from] {
            node.command(&["CLUSTER", "SETSLOT", &slot, "NODE", &to_id]).await;
        }
    }

    async fn form(&self) {
        let (primaries, replicas) = self.nodes.split_at(PRIMARIES);
        for (number, node) in self.nodes.iter().enumerate() {
            node.command(&["CLUSTER", "SET-CONFIG-EPOCH", &(number + 1).to_string()]).await;
        }
        for (number, node) in primaries.iter().enumerate() {
            let share = |number: usize| (number * SLOTS / PRIMARIES).to_string();
            let to = (((number + 1) * SLOTS / PRIMARIES) - 1).to_string();
            node.command(&["CLUSTER", "ADDSLOTSRANGE", &share(number), &to]).await;
        }
        let first = &self.nodes[0];
        for node in &self.nodes[1..] {
            let [port, bus] =
                [&node.ports().client, &node.ports().peers[0]].map(|port| port.number().to_string());
            first.command(&["CLUSTER", "MEET", "127.0.0.1", &port, &bus]).await;
        }
        let all_known = format!("cluster_known_nodes:{}\r", self.nodes.len());
        wait_for_reply(&self.nodes, &["CLUSTER", "INFO"], &all_known).await;
        for (replica, primary) in replicas.iter().zip(primaries) {
            let id = id(primary).await;
            replica.command(&["CLUSTER", "REPLICATE", &id]).await;
        }
        wait_for_reply(&self.nodes, &["CLUSTER", "INFO"], "cluster_state:ok").await;
        wait_for_reply(replicas, &["INFO", "replication"], "master_link_status:up").await;
    }
}

/// Waits until each node's reply to `command` contains `wanted`.
async fn wait_for_reply(nodes: &[Server<RedisNode>], command: &[&str], wanted: &str) {
    for node in nodes {
        poll_until_ok(POLL_INTERVAL, || async {
            let reply = node.command(command).await.text();
            reply.contains(wanted).then_some(()).ok_or(format!("{} reports {reply}", node.description()))
        })
        .await;
    }
}

async fn id(node: &Server<RedisNode>) -> String {
    node.command(&["CLUSTER", "MYID"]).await.text()
}

/// Returns the address of the slot's primary, according to `node`.
async fn slot_owner(node: &Server<RedisNode>, hash_tag: &str) -> Option<String> {
    let endpoint = node.endpoint();
    let slot = try_command(&endpoint, &["CLUSTER", "KEYSLOT", &format!("{{{hash_tag}}}")]).await?;
    let RedisReply::Number(slot) = slot else { return None };
    let RedisReply::List(ranges) = try_command(&endpoint, &["CLUSTER", "SLOTS"]).await? else { return None };
    ranges.iter().find_map(|range| match range.as_list()? {
        [RedisReply::Number(from), RedisReply::Number(to), RedisReply::List(primary), ..]
            if (*from..=*to).contains(&slot) =>
        {
            Some(format!("{}:{}", primary.first()?.text(), primary.get(1)?.text()))
        }
        _ => None,
    })
}
