//! The test service for ZooKeeper.

mod raw_client;
mod reset;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use leasehold_core::{KeyPath, Kind, LockBackend, Namespace};

use super::framings::ZooKeeperFraming;
use super::server_pool::{PooledServer, ServerPool};
use crate::contract::{Access, TestService};
use crate::proxy::Proxy;
use crate::servers::{ServerOptions, ZooKeeperServer};
use raw_client::RawClient;
use reset::reset_server;

static POOL: ServerPool<ZooKeeperServer> = ServerPool::new();

/// The quota of the node above the namespaces of all cases.
const QUOTA: &str = "/zookeeper/quota/conformance";

/// An upper bound for the writes between reading a server's zxid and killing the server.
const ZXID_MARGIN: u64 = 200;

/// Ends another client's session, which also deletes its ephemeral nodes.
///
/// This function computes the session's password as the server does, and closes the session from a
/// second connection. `id` is `0x` followed by hexadecimal digits.
///
/// # Errors
/// Fails if the connection fails or `id` is malformed.
///
/// # Cancel safety
/// After the first poll, the session may end.
pub async fn end_zookeeper_session(endpoint: &str, id: &str) -> std::io::Result<()> {
    let number = id.strip_prefix("0x").and_then(|digits| u64::from_str_radix(digits, 16).ok());
    let number = number.ok_or_else(|| std::io::Error::other(format!("{id:?} is not a session id")))?;
    raw_client::end_session(endpoint, number.cast_signed()).await
}

/// A test service with its own ZooKeeper server behind a proxy.
pub struct ZooKeeperTestService {
    server: PooledServer<ZooKeeperServer>,
    proxy: Proxy,
    connect: fn(Access) -> Arc<dyn LockBackend>,
}

impl ZooKeeperTestService {
    /// Resets and reuses a server from an earlier test service of this process, or starts a new
    /// server with a tick of 500 ms. `connect` creates a backend.
    pub async fn start(connect: fn(Access) -> Arc<dyn LockBackend>) -> Self {
        let options = ServerOptions::default().arg("-Dzookeeper.enforceQuota=true");
        let server = POOL.reuse_or_start(reset_server, ZooKeeperServer::start(options)).await;
        let proxy = Proxy::start_with_framing::<ZooKeeperFraming>(&server.endpoint()).await;
        Self { server, proxy, connect }
    }

    async fn raw_client(&self) -> RawClient {
        RawClient::connect(&self.server.endpoint()).await.expect("the server is running")
    }

    /// Returns the id of the server's last transaction.
    async fn zxid(&self) -> u64 {
        let report = self.server.four_letter("srvr").await;
        let digits = report.lines().find_map(|line| line.strip_prefix("Zxid: 0x"));
        let zxid = digits.and_then(|digits| u64::from_str_radix(digits, 16).ok());
        zxid.unwrap_or_else(|| panic!("{report} has no zxid"))
    }
}

/// Returns the key paths of the registers in the node `!<name>` of a namespace. Omits shards, which
/// the server deletes, and markers, which cannot outlive their registers.
async fn registers(client: &mut RawClient, namespace: &str, name: &str) -> Vec<String> {
    let directory = format!("/{namespace}/!{name}");
    if !Kind::REGISTERS.iter().chain(&Kind::QUEUES).any(|kind| kind.segment() == name) {
        return vec![directory[1..].to_owned()];
    }
    let mut names = client.children(&directory).await.expect("the node is listed");
    if name == Kind::Once.segment() {
        for shard in std::mem::take(&mut names) {
            names
                .extend(client.children(&format!("{directory}/{shard}")).await.expect("the shard is listed"));
        }
    }
    names.iter().map(|register| format!("{namespace}/{name}/{register}")).collect()
}

#[async_trait]
impl TestService for ZooKeeperTestService {
    fn name(&self) -> &'static str {
        "zookeeper"
    }

    fn backend(&self) -> Arc<dyn LockBackend> {
        self.backend_with(Access::new([self.address()]))
    }

    fn direct_backend(&self) -> Arc<dyn LockBackend> {
        self.backend_with(Access::new([self.server.endpoint()]))
    }

    /// Long enough to outlive a restart of the server.
    fn ttl(&self) -> Duration {
        Duration::from_secs(6)
    }

    async fn expire_session(&self, id: &str) {
        let ended = end_zookeeper_session(&self.server.endpoint(), id).await;
        ended.unwrap_or_else(|error| panic!("ending session {id}: {error}"));
    }

    async fn remove_queue(&self, path: &KeyPath) {
        let (mut client, directory) = (self.raw_client().await, format!("/{path}"));
        // Clients may add entries while the queue is being removed.
        loop {
            for child in client.children(&directory).await.expect("the node is listed") {
                client.delete(&format!("{directory}/{child}")).await.expect("the entry is deleted");
            }
            match client.delete(&directory).await {
                Err(error) if error.kind() == std::io::ErrorKind::DirectoryNotEmpty => {}
                deleted => return deleted.expect("the queue is deleted"),
            }
        }
    }

    async fn insert_foreign_data(&self, path: &KeyPath) {
        let attempt = "0123456789abcdef0123456789abcdef";
        let mut client = self.raw_client().await;
        for (name, data) in [
            ("_c_0f8fad5b-d9cb-469f-a165-70867728950e-lock-0000000000", &b"an entry of Curator's"[..]),
            ("0123456789abcdef0123456789abcdef__lock__0000000000", b"an entry of kazoo's"),
            (attempt, b"\xff\0\n"),
            (&format!("{attempt}-x"), b"x"),
            (&format!("{attempt}-x-7"), b"x"),
            (&format!("{attempt}-y-0000000000"), b"x"),
            (&format!("{}-x-0000000000", attempt.to_uppercase()), b"x"),
        ] {
            let node = format!("/{path}/{name}");
            for (end, _) in node.match_indices('/').skip(1) {
                client.create(&node[..end], b"").await.expect("the parent is created");
            }
            client.create(&node, data).await.expect("the node is created");
        }
    }

    async fn list_keys(&self, prefix: &str) -> Vec<String> {
        let mut client = self.raw_client().await;
        let mut unread = vec![String::new()];
        let mut keys = Vec::new();
        while let Some(node) = unread.pop() {
            for child in client.children(&format!("/{node}")).await.expect("the node is listed") {
                let path = if node.is_empty() { child.clone() } else { format!("{node}/{child}") };
                match child.strip_prefix('!') {
                    Some("sessions") => {}
                    Some(kind) => keys.extend(registers(&mut client, &node, kind).await),
                    None if path.starts_with(prefix) || prefix.starts_with(&path) => {
                        keys.push(path.clone());
                        unread.push(path);
                    }
                    None => {}
                }
            }
        }
        keys.retain(|key| key.starts_with(prefix));
        keys
    }

    async fn cut(&self) {
        self.proxy.cut();
    }

    async fn heal(&self) {
        self.proxy.heal();
    }

    /// Drops replies on both existing and new connections.
    async fn cut_replies(&self) {
        self.proxy.cut_after_reply_bytes(0);
        self.proxy.drop_replies();
    }

    async fn hold_replies(&self) {
        self.proxy.hold_replies();
    }

    async fn drop_notifications(&self) {
        self.proxy.drop_notifications();
    }

    async fn restart(&self) {
        self.server.kill().await;
        self.server.restart().await;
    }

    async fn back_up(&self) {
        self.server.back_up().await;
    }

    /// A server refuses a client that has seen a higher zxid. So this method also raises the zxid,
    /// as the writes of new clients would.
    async fn restore(&self) {
        let seen = self.zxid().await + ZXID_MARGIN;
        self.server.restore().await;
        self.server.restart().await;
        let mut client = self.raw_client().await;
        for _ in self.zxid().await..seen {
            // Even a failed write gets a zxid.
            client.delete("/missing").await.expect("the server replies");
        }
    }

    /// Does nothing. ZooKeeper has no history: after a reconnect, the server compares the client's
    /// watches with the current state.
    async fn compact(&self) {}

    fn address(&self) -> String {
        self.proxy.endpoint()
    }

    fn backend_with(&self, access: Access) -> Arc<dyn LockBackend> {
        (self.connect)(access)
    }

    /// Changes nothing. The server has no list of digest users, and the first session closes the
    /// namespace to all others. So a reset could not delete the nodes.
    async fn require_password(&self, _namespace: &Namespace, _password: &str) {
        self.server.retire();
    }

    async fn change_password(&self, _password: &str) {
        unreachable!("a digest user has no password on the server")
    }

    /// Sets a hard quota of one node, which needs ZooKeeper 3.7.
    async fn set_storage_full(&self, full: bool) {
        let mut client = self.raw_client().await;
        let limits = format!("{QUOTA}/zookeeper_limits");
        if full {
            self.server.retire();
            for (node, data) in [
                (QUOTA, ""),
                (&limits, "count=-1,bytes=-1=;byteHardLimit=-1;countHardLimit=1"),
                (&format!("{QUOTA}/zookeeper_stats"), "count=0,bytes=0"),
            ] {
                client.create(node, data.as_bytes()).await.expect("the quota is set");
            }
        } else {
            client.delete(&limits).await.expect("the quota is removed");
        }
    }

    async fn set_connections_full(&self, _full: bool) {
        unreachable!("ZooKeeper reads its connection limit only at the start")
    }
}
