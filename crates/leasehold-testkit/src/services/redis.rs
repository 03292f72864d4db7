//! The test services for Redis and Redis Cluster.

use std::collections::{BTreeSet, HashSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use leasehold_core::{KeyPath, LockBackend, Namespace};
use tokio::sync::{Mutex, MutexGuard};

use super::framings::RedisFraming;
use super::redis_admin::RedisAdmin;
use super::server_pool::{PooledServer, ServerPool};
use crate::contract::{Access, TestService};
use crate::proxy::Proxy;
use crate::servers::{
    Redis, RedisClient, RedisCluster, RedisNode, RedisProtocol, RedisReply, RedisServer, Server,
    ServerOptions, poll_until_ok,
};
use crate::test_timeout::TEST_TIMEOUT;

/// A script that deletes all entries of a queue without notifications, as an administrator might.
const REMOVE_QUEUE: &str = r"
local members = redis.call('ZRANGEBYLEX', KEYS[1], '[' .. ARGV[1] .. '/', '(' .. ARGV[1] .. '0')
for _, member in ipairs(members) do
    local attempt = string.match(member, '[^/]*$')
    local owner = string.match(redis.call('HGET', KEYS[2], attempt) or '', '^%d+ %d+ (%x+) ')
    if owner then
        redis.call('ZREM', KEYS[1], '!' .. owner .. '/e/' .. ARGV[1] .. '/' .. attempt)
    end
    redis.call('HDEL', KEYS[2], attempt, '=' .. attempt)
    redis.call('ZREM', KEYS[1], member)
end
";

/// The addresses of a server, each as `host:port`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RedisAddress {
    /// The address that the servers advertise.
    pub advertised: String,
    /// The address to connect to.
    pub actual: String,
}

/// A function that creates a backend with the given settings and servers.
type Connect = Box<dyn Fn(Access, &[RedisAddress]) -> Arc<dyn LockBackend> + Send + Sync>;

static CLUSTER_POOL: ServerPool<Vec<Server<RedisNode>>> = ServerPool::new();

/// A test service with its own Redis server or cluster behind proxies.
pub struct RedisTestService<S: RedisProtocol> {
    servers: PooledServer<Vec<Server<S>>>,
    proxies: Vec<Proxy>,
    connect: Connect,
    admin: Mutex<RedisAdmin>,
    /// The index of the server that owned the keys of the previous command.
    last_server_index: AtomicUsize,
}

impl RedisTestService<Redis> {
    /// Starts a server. `connect` creates a backend.
    pub async fn start(connect: fn(Access) -> Arc<dyn LockBackend>) -> Self {
        let server = RedisServer::start(ServerOptions::default()).await;
        Self::with_proxies(vec![server].into(), Box::new(move |access, _| connect(access))).await
    }
}

impl RedisTestService<RedisNode> {
    /// Resets and reuses a cluster from an earlier test service of this process, or starts a new
    /// cluster of three primaries. `connect` creates a backend from its settings, in which the
    /// hosts are seeds, and from the addresses of all nodes.
    pub async fn start_cluster(connect: fn(Access, &[RedisAddress]) -> Arc<dyn LockBackend>) -> Self {
        let start = async { RedisCluster::start(ServerOptions::default(), 0).await.into_nodes() };
        let nodes = CLUSTER_POOL.reuse_or_start(async |nodes| reset_cluster(nodes).await, start).await;
        Self::with_proxies(nodes, Box::new(connect)).await
    }
}

impl<S: RedisProtocol> RedisTestService<S> {
    async fn with_proxies(servers: PooledServer<Vec<Server<S>>>, connect: Connect) -> Self {
        let mut proxies = Vec::new();
        for server in servers.iter() {
            proxies.push(Proxy::start_with_framing::<RedisFraming>(&server.endpoint()).await);
        }
        Self { servers, proxies, connect, admin: Mutex::default(), last_server_index: AtomicUsize::new(0) }
    }

    /// Returns the administrator. The servers cannot be reused afterwards.
    async fn admin(&self) -> MutexGuard<'_, RedisAdmin> {
        self.servers.retire();
        let mut admin = self.admin.lock().await;
        admin.connect(self.servers.iter().map(Server::endpoint).collect()).await;
        admin
    }

    /// Sends a command to the server that has its keys.
    async fn command(&self, words: &[impl AsRef<[u8]>]) -> RedisReply {
        poll_until_ok(Duration::from_millis(50), || async {
            match self.try_command(words).await {
                // Restarted nodes refuse commands until they agree on the cluster state.
                RedisReply::Error(refusal) if refusal.starts_with("CLUSTERDOWN") => Err(refusal),
                RedisReply::Error(refusal) => panic!("refused: {refusal}"),
                reply => Ok(reply),
            }
        })
        .await
    }

    async fn try_command(&self, words: &[impl AsRef<[u8]>]) -> RedisReply {
        let known = self.last_server_index.load(Ordering::Relaxed);
        for (at, server) in self.servers.iter().enumerate().cycle().skip(known).take(self.servers.len()) {
            let mut client = RedisClient::connect(&server.endpoint()).await.expect("the server is running");
            match client.command(words).await {
                Ok(RedisReply::Error(refusal)) if refusal.starts_with("MOVED") => continue,
                reply => {
                    self.last_server_index.store(at, Ordering::Relaxed);
                    return reply.expect("an answer");
                }
            }
        }
        panic!("no server owns these keys");
    }

    /// Returns the keys on all servers that match a Redis glob pattern.
    async fn keys(&self, pattern: &str) -> Vec<String> {
        let mut keys = Vec::new();
        for server in self.servers.iter() {
            keys.extend(server.keys(pattern).await);
        }
        keys
    }

    /// Lists the contents of a namespace as paths, with a single path per entry. Tombstones contain
    /// `!`. Session data is omitted, to match services that store sessions elsewhere.
    async fn entries(&self, namespace: &str) -> Vec<String> {
        let key = |name: &str| key_of(namespace, name);
        let mut members = self.command(&["ZRANGE", &key("index"), "0", "-1"]).await.texts();
        members.extend(self.command(&["HKEYS", &key("entries")]).await.texts());
        members
            .retain(|member| !(member.starts_with('!') && member.ends_with('/') || member.starts_with('.')));
        let attempt = |member: &str| member.rsplit(['/', '!', '=']).next().unwrap_or_default().to_owned();
        let queued: HashSet<String> =
            members.iter().filter(|m| !m.starts_with('!') && m.contains('/')).map(|m| attempt(m)).collect();
        let lines = members.iter().filter_map(|member| {
            let is_tombstone = member.starts_with('!') && !member.contains("/e/");
            let is_queued = !member.starts_with('!') && member.contains('/');
            match (is_tombstone, is_queued) {
                (true, _) => Some(format!("{namespace}/!{}", attempt(member))),
                (_, true) => Some(format!("{namespace}/{member}")),
                // Further data of an entry. Listed only if the entry itself is missing.
                _ => (!queued.contains(&attempt(member))).then(|| format!("{namespace}/traces/{member}")),
            }
        });
        lines.collect::<BTreeSet<String>>().into_iter().collect()
    }
}

/// Waits until the cluster is healthy, because its nodes may have restarted. Then deletes all keys.
async fn reset_cluster(nodes: &[Server<RedisNode>]) -> io::Result<()> {
    let deadline = Instant::now() + TEST_TIMEOUT;
    for node in nodes {
        let mut client = RedisClient::connect(&node.endpoint()).await?;
        while !is_cluster_healthy(&client.command(&["CLUSTER", "INFO"]).await?) {
            if Instant::now() >= deadline {
                return Err(io::ErrorKind::TimedOut.into());
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        if let RedisReply::Error(refusal) = client.command(&["FLUSHALL", "SYNC"]).await? {
            return Err(io::Error::other(refusal));
        }
    }
    Ok(())
}

fn is_cluster_healthy(info: &RedisReply) -> bool {
    matches!(info, RedisReply::Value(_))
        && ["cluster_state:ok", "cluster_slots_ok:16384"].iter().all(|line| info.text().contains(line))
}

fn key_of(namespace: &str, name: &str) -> String {
    format!("{{{namespace}}}:{name}")
}

/// Splits a path into the namespace and the rest.
fn split(path: &KeyPath) -> (&str, &str) {
    let (kind, _) = path.as_str().rsplit_once('/').expect("a path has a name");
    let (namespace, _) = kind.rsplit_once('/').expect("a path has a kind");
    (namespace, &path.as_str()[namespace.len() + 1..])
}

#[async_trait]
impl<S: RedisProtocol> TestService for RedisTestService<S> {
    fn name(&self) -> &'static str {
        "redis"
    }

    fn backend(&self) -> Arc<dyn LockBackend> {
        self.backend_with(Access::new([self.address()]))
    }

    fn direct_backend(&self) -> Arc<dyn LockBackend> {
        let directly = self.servers.iter().map(Server::endpoint);
        let directly: Vec<_> = directly
            .map(|endpoint| RedisAddress { advertised: endpoint.clone(), actual: endpoint })
            .collect();
        (self.connect)(Access::new([&directly[0].actual]), &directly)
    }

    /// Long enough for a busy machine to renew the session in time.
    fn ttl(&self) -> Duration {
        Duration::from_secs(5)
    }

    async fn expire_session(&self, id: &str) {
        for key in self.keys(&format!("{{*}}:session:{id}")).await {
            self.command(&["DEL", &key]).await;
        }
    }

    async fn remove_queue(&self, path: &KeyPath) {
        let (namespace, queue) = split(path);
        let (index, entries) = (key_of(namespace, "index"), key_of(namespace, "entries"));
        self.command(&["EVAL", REMOVE_QUEUE, "2", &index, &entries, queue]).await;
    }

    async fn insert_foreign_data(&self, path: &KeyPath) {
        let (namespace, queue) = split(path);
        let attempt = "0123456789abcdef0123456789abcdef";
        let order = "0000000000000001";
        let key = |name: &str| key_of(namespace, name);
        for member in [
            format!("{queue}/").as_bytes(),
            format!("{queue}/694d7f0d8ac2a31e").as_bytes(),
            format!("{queue}/{order}/{attempt}").as_bytes(),
            format!("{queue}/{order}/{}", attempt.to_uppercase()).as_bytes(),
            format!("{queue}/{order}/{attempt}/x").as_bytes(),
            &[queue.as_bytes(), b"/\xff\0\n"].concat(),
            b"\xff",
        ] {
            self.command(&[b"ZADD", key("index").as_bytes(), b"0", member]).await;
        }
        for (field, value) in [
            (attempt, &b"\xff\0\n"[..]),
            (&attempt.to_uppercase(), b"x"),
            ("fedcba9876543210fedcba9876543210", b"1 1 00 x elsewhere"),
            ("", b""),
        ] {
            let (entries, of_value) = (key("entries"), format!("={field}"));
            self.command(&[b"HSET", entries.as_bytes(), field.as_bytes(), value]).await;
            self.command(&[b"HSET", entries.as_bytes(), of_value.as_bytes(), value]).await;
        }
        self.command(&["ZADD", &key("sessions"), "0", "no session", "+inf", "none either"]).await;
        self.command(&["SET", &key(queue), "a stranger's"]).await;
        for message in [&b"\xff"[..], b"hello", b"- 1 2", b""] {
            let channel = key(&format!("queue:{queue}"));
            self.command(&[b"PUBLISH", channel.as_bytes(), message]).await;
        }
    }

    async fn list_keys(&self, prefix: &str) -> Vec<String> {
        let mut keys = self.keys(&format!("{{{prefix}*")).await;
        // The prefix may begin with a whole namespace.
        for (end, _) in prefix.match_indices('/') {
            keys.extend(self.keys(&format!("{{{}}}:*", &prefix[..end])).await);
        }
        let mut lines = Vec::new();
        let (mut namespaces, mut registers) = (BTreeSet::new(), BTreeSet::new());
        for key in keys {
            let key = key.strip_prefix('{').unwrap_or(&key);
            let Some((namespace, name)) = key.split_once("}:") else {
                lines.push(key.to_owned());
                continue;
            };
            match name.split_once(':').unwrap_or((name, "")) {
                ("seq" | "sessions" | "session", _) => {}
                ("index" | "entries", _) => {
                    namespaces.insert(namespace.to_owned());
                }
                ("registers", "") => {
                    let names = self.command(&["ZRANGE", &key_of(namespace, name), "0", "-1"]).await.texts();
                    let paths = names.iter().map(|name| format!("{namespace}/{name}"));
                    registers.extend(paths);
                }
                ("register", register) => {
                    registers.insert(format!("{namespace}/{register}"));
                }
                _ => lines.push(format!("{namespace}/{name}")),
            }
        }
        lines.extend(registers);
        for namespace in namespaces {
            lines.extend(self.entries(&namespace).await);
        }
        lines.retain(|line| line.starts_with(prefix));
        lines
    }

    async fn cut(&self) {
        self.proxies.iter().for_each(Proxy::cut);
    }

    async fn heal(&self) {
        self.proxies.iter().for_each(Proxy::heal);
    }

    /// Drops replies on both existing and new connections.
    async fn cut_replies(&self) {
        for proxy in &self.proxies {
            proxy.cut_after_reply_bytes(0);
            proxy.drop_replies();
        }
    }

    async fn hold_replies(&self) {
        self.proxies.iter().for_each(Proxy::hold_replies);
    }

    async fn drop_notifications(&self) {
        self.proxies.iter().for_each(Proxy::drop_notifications);
    }

    async fn restart(&self) {
        for server in self.servers.iter() {
            server.kill().await;
        }
        for server in self.servers.iter() {
            server.respawn().await;
        }
        for server in self.servers.iter() {
            server.ready().await;
        }
    }

    async fn back_up(&self) {
        for server in self.servers.iter() {
            server.back_up().await;
        }
    }

    async fn restore(&self) {
        for server in self.servers.iter() {
            server.restore().await;
        }
        self.restart().await;
    }

    /// Does nothing. Redis has no history: after missed messages, the backend reads the state
    /// again.
    async fn compact(&self) {}

    fn address(&self) -> String {
        self.proxies[0].endpoint()
    }

    fn backend_with(&self, access: Access) -> Arc<dyn LockBackend> {
        let pairs = self.servers.iter().zip(&self.proxies);
        let reached: Vec<_> = pairs
            .map(|(server, proxy)| RedisAddress { advertised: server.endpoint(), actual: proxy.endpoint() })
            .collect();
        (self.connect)(access, &reached)
    }

    async fn require_password(&self, namespace: &Namespace, password: &str) {
        self.admin().await.require_password(namespace, password).await;
    }

    async fn change_password(&self, password: &str) {
        self.admin().await.change_password(password).await;
    }

    async fn set_storage_full(&self, full: bool) {
        self.admin().await.set("maxmemory", if full { "1" } else { "0" }).await;
    }

    async fn set_connections_full(&self, full: bool) {
        self.admin().await.set("maxclients", if full { "1" } else { "500" }).await;
    }
}
