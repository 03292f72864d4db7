//! The test service for etcd.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use base64::prelude::{BASE64_STANDARD, Engine};
use leasehold_core::{KeyPath, LockBackend, Namespace};

use super::framings::EtcdFraming;
use super::server_pool::{PooledServer, ServerPool};
use crate::contract::{Access, TestService};
use crate::proxy::Proxy;
use crate::servers::{EtcdServer, ServerOptions};

static POOL: ServerPool<EtcdServer> = ServerPool::new();

const ROOT_PASSWORD: &str = "of the administrator";

/// A test service with its own etcd server behind a proxy.
pub struct EtcdTestService {
    server: PooledServer<EtcdServer>,
    proxy: Proxy,
    connect: fn(Access) -> Arc<dyn LockBackend>,
}

impl EtcdTestService {
    /// Resets and reuses a server from an earlier test service of this process, or starts a new
    /// server. `connect` creates a backend.
    pub async fn start(connect: fn(Access) -> Arc<dyn LockBackend>) -> Self {
        // The lowest cost makes logins fast.
        let options = ServerOptions::default().arg("--bcrypt-cost=4");
        let server = POOL.reuse_or_start(reset_server, EtcdServer::start(options)).await;
        let proxy = Proxy::start_with_framing::<EtcdFraming>(&server.endpoint()).await;
        Self { server, proxy, connect }
    }

    async fn put(&self, key: &str, value: &[u8]) {
        let (key, value) = (BASE64_STANDARD.encode(key.as_bytes()), BASE64_STANDARD.encode(value));
        self.server.gateway("/v3/kv/put", &format!(r#"{{"key":"{key}","value":"{value}"}}"#)).await;
    }
}

/// Revokes all leases, and deletes all keys.
async fn reset_server(server: &EtcdServer) -> io::Result<()> {
    let leases = server.try_gateway("/v3/lease/leases", "{}").await?;
    for lease in leases.split(r#""ID":""#).skip(1).filter_map(|rest| rest.split_once('"')) {
        server.try_gateway("/v3/lease/revoke", &format!(r#"{{"ID":"{}"}}"#, lease.0)).await?;
    }
    // This range covers all keys.
    server.try_gateway("/v3/kv/deleterange", r#"{"key":"AA==","range_end":"AA=="}"#).await.map(drop)
}

/// Returns the JSON fields for the range of keys that begin with `prefix`. The prefix must not end
/// in 0xff.
fn range(prefix: &str) -> String {
    let mut end = prefix.as_bytes().to_vec();
    if let Some(last) = end.last_mut() {
        *last += 1;
    }
    format!(
        r#""key":"{}","range_end":"{}""#,
        BASE64_STANDARD.encode(prefix.as_bytes()),
        BASE64_STANDARD.encode(&end)
    )
}

#[async_trait]
impl TestService for EtcdTestService {
    fn name(&self) -> &'static str {
        "etcd"
    }

    fn backend(&self) -> Arc<dyn LockBackend> {
        self.backend_with(Access::new([self.address()]))
    }

    fn direct_backend(&self) -> Arc<dyn LockBackend> {
        self.backend_with(Access::new([self.server.endpoint()]))
    }

    /// Long enough for a busy machine to renew the session in time.
    fn ttl(&self) -> Duration {
        Duration::from_secs(5)
    }

    async fn expire_session(&self, id: &str) {
        let id = i64::from_str_radix(id, 16).unwrap_or_else(|_| panic!("{id:?} is not a lease id"));
        self.server.gateway("/v3/kv/lease/revoke", &format!(r#"{{"ID":"{id}"}}"#)).await;
    }

    async fn remove_queue(&self, path: &KeyPath) {
        self.server.gateway("/v3/kv/deleterange", &format!("{{{}}}", range(&format!("{path}/")))).await;
    }

    async fn insert_foreign_data(&self, path: &KeyPath) {
        self.put(&format!("{path}/"), b"").await;
        self.put(&format!("{path}/694d7f0d8ac2a31e"), b"an entry of Go's").await;
        self.put(&format!("{path}/1-0"), b"\xff\0\n").await;
        self.put(&format!("{path}/1-0/x"), b"x\n").await;
        self.put(&format!("{path}/01-0"), b"0123456789abcdef0123456789abcdef x\n").await;
    }

    async fn list_keys(&self, prefix: &str) -> Vec<String> {
        let query = format!(r#"{{{},"keys_only":true}}"#, range(prefix));
        let answer = self.server.gateway("/v3/kv/range", &query).await;
        let keys = answer.split(r#""key":""#).skip(1).filter_map(|rest| rest.split_once('"'));
        keys.map(|(key, _)| {
            let bytes = BASE64_STANDARD.decode(key).unwrap_or_else(|_| panic!("{key:?} is not in base64"));
            String::from_utf8_lossy(&bytes).into_owned()
        })
        .filter(|key| !key.contains("/!sessions/"))
        .collect()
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

    async fn restore(&self) {
        self.server.restore().await;
        self.server.restart().await;
    }

    /// Compacts up to the newest revision.
    async fn compact(&self) {
        let query = format!(r#"{{{},"count_only":true}}"#, range("x"));
        let answer = self.server.gateway("/v3/kv/range", &query).await;
        let revision = answer.split_once(r#""revision":""#).and_then(|(_, rest)| rest.split_once('"'));
        let (revision, _) = revision.unwrap_or_else(|| panic!("{answer} has no revision"));
        let compaction = format!(r#"{{"revision":"{revision}","physical":true}}"#);
        self.server.gateway("/v3/kv/compaction", &compaction).await;
    }

    fn address(&self) -> String {
        self.proxy.endpoint()
    }

    fn backend_with(&self, access: Access) -> Arc<dyn LockBackend> {
        (self.connect)(access)
    }

    async fn require_password(&self, namespace: &Namespace, password: &str) {
        self.server.retire();
        let auth = async |path: &str, fields: String| {
            self.server.gateway(&format!("/v3/auth/{path}"), &format!("{{{fields}}}")).await;
        };
        for (user, password) in [("root", ROOT_PASSWORD), (Access::USER, password), (Access::GUEST, password)]
        {
            // The gateway of etcd 3.4 needs the options.
            auth("user/add", format!(r#""name":"{user}","password":"{password}","options":{{}}"#)).await;
            auth("role/add", format!(r#""name":"{user}""#)).await;
            auth("user/grant", format!(r#""user":"{user}","role":"{user}""#)).await;
        }
        let (role, keys) = (Access::USER, range(&format!("{}/", namespace.as_str())));
        auth("role/grant", format!(r#""name":"{role}","perm":{{"permType":"READWRITE",{keys}}}"#)).await;
        auth("enable", String::new()).await;
    }

    async fn change_password(&self, password: &str) {
        let change = format!(r#"{{"name":"{}","password":"{password}"}}"#, Access::USER);
        self.server.gateway_as("root", ROOT_PASSWORD, "/v3/auth/user/changepw", &change).await;
    }

    /// Sets the alarm that a member raises at its quota.
    async fn set_storage_full(&self, full: bool) {
        let action = if full { "ACTIVATE" } else { "DEACTIVATE" };
        let alarm = format!(r#"{{"action":"{action}","memberID":"1","alarm":"NOSPACE"}}"#);
        self.server.gateway("/v3/maintenance/alarm", &alarm).await;
    }

    async fn set_connections_full(&self, _full: bool) {
        unreachable!("etcd has no connection limit")
    }
}
