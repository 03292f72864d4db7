//! The test service of the conformance suites.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use leasehold_core::backend::{Host, KeyPath, LockBackend, Namespace, async_trait, random_id};
use leasehold_fixtures::gateway::Gateway;
use leasehold_fixtures::servers::{EtcdServer, KubernetesServer, ServerOptions};
use leasehold_fixtures::services::{PooledServer, ServerPool};
use leasehold_kubernetes::{KubernetesBackend, KubernetesConfig};
use leasehold_testkit::contract::{Access, TestService};
use leasehold_testkit::proxy::Proxy;
use serde_json::{Value, json};
use tokio::sync::Semaphore;

static POOL: ServerPool<Servers> = ServerPool::new();

/// Starting a server takes seconds of CPU time, so parallel starts could expire other tests'
/// sessions.
static STARTS: Semaphore = Semaphore::const_new(1);

struct Servers {
    api: KubernetesServer,
    etcd: EtcdServer,
}

/// A new Kubernetes namespace. Requests pass the proxy, and then the gateway.
struct KubernetesTestService {
    servers: PooledServer<Servers>,
    namespace: String,
    gateway: Gateway,
    proxy: Proxy,
}

pub(crate) async fn kubernetes() -> Arc<dyn TestService> {
    let start = async {
        let etcd = EtcdServer::start(ServerOptions::default()).await;
        let _turn = STARTS.acquire().await;
        Servers { api: KubernetesServer::over(&etcd).await, etcd }
    };
    let servers = POOL.reuse_or_start(async |_| Ok::<_, ()>(()), start).await;
    let namespace = random_id().expect("randomness");
    servers.api.create_namespace(&namespace).await;
    let gateway = Gateway::start(servers.api.endpoint()).await;
    let proxy = Proxy::start(&gateway.endpoint()).await;
    Arc::new(KubernetesTestService { servers, namespace, gateway, proxy })
}

fn client_config(url: &str) -> kube::Config {
    let mut config = kube::Config::new(url.parse().expect("a valid URL"));
    config.root_cert = Some(vec![KubernetesServer::authority()]);
    config
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn record(lease: &Value) -> Value {
    serde_json::from_str(text(&lease["metadata"]["annotations"]["leasehold/record"])).unwrap_or_default()
}

impl KubernetesTestService {
    fn path(&self) -> String {
        KubernetesServer::leases_path(&self.namespace)
    }

    fn backend_at(&self, url: &str) -> Arc<dyn LockBackend> {
        let config =
            KubernetesConfig::new(&self.namespace).client_config(client_config(url)).token(Access::USER);
        Arc::new(KubernetesBackend::new(config).expect("a valid namespace"))
    }

    async fn leases(&self) -> Vec<Value> {
        let mut list = self.servers.api.send("GET", &self.path(), Value::Null).await;
        serde_json::from_value(list["items"].take()).expect("a list")
    }

    async fn delete(&self, name: &str) {
        let deleted =
            self.servers.api.try_send("DELETE", &format!("{}/{name}", self.path()), Value::Null).await;
        assert!(
            deleted.as_ref().err().is_none_or(|error| error.to_string().contains("NotFound")),
            "{deleted:?}"
        );
    }

    /// Restarts both servers, as Kubernetes requires after a restore.
    async fn restart_after(&self, stop_etcd: impl Future<Output = ()>) {
        let _turn = STARTS.acquire().await;
        self.servers.api.kill().await;
        stop_etcd.await;
        self.servers.etcd.restart().await;
        self.servers.api.restart().await;
    }
}

#[async_trait]
impl TestService for KubernetesTestService {
    fn name(&self) -> &'static str {
        "kubernetes"
    }

    fn backend(&self) -> Arc<dyn LockBackend> {
        self.backend_at(&format!("http://{}", self.address()))
    }

    fn direct_backend(&self) -> Arc<dyn LockBackend> {
        self.backend_at(&format!("https://{}", self.servers.api.endpoint()))
    }

    fn ttl(&self) -> Duration {
        Duration::from_secs(5)
    }

    /// Deletes only the session's Lease. The backend must remove the entries.
    async fn expire_session(&self, id: &str) {
        self.delete(&format!("leasehold-session-{id}")).await;
    }

    async fn remove_queue(&self, path: &KeyPath) {
        let mut leases = self.leases().await;
        leases.retain(|lease| {
            ["entry", "tombstone"].iter().any(|kind| record(lease)[kind]["path"] == path.as_str())
        });
        // The deletion is not atomic, so the waiters go first.
        leases.sort_by_key(|lease| record(lease)["entry"]["stamp"]["order"].as_u64().unwrap_or(u64::MAX));
        for lease in leases.iter().rev() {
            self.delete(text(&lease["metadata"]["name"])).await;
        }
    }

    /// Adds a Lease of client-go, and Leases that copy our labels and have invalid records.
    async fn insert_foreign_data(&self, path: &KeyPath) {
        let labels = self.leases().await.into_iter().map(|mut lease| lease["metadata"]["labels"].take());
        for (labels, record) in labels.take(6).chain([Value::Null]).zip(["{}", "\0\u{ff}", ""].iter().cycle())
        {
            let annotations = json!({"leasehold/record": record, "foreign": path.as_str()});
            let metadata = json!({"generateName": "foreign-", "labels": labels, "annotations": annotations});
            let lease =
                json!({"metadata": metadata, "spec": {"holderIdentity": "go", "leaseDurationSeconds": 1}});
            self.servers.api.send("POST", &self.path(), lease).await;
        }
    }

    /// Lists entries as `<path>/<attempt>`, tombstones with a `!`, and registers by path. Leases of
    /// expired sessions are omitted, because a test may have no session left to remove them.
    async fn list_keys(&self, prefix: &str) -> Vec<String> {
        let leases = self.leases().await;
        let is_alive = |session: &Value| {
            leases.iter().filter(|lease| lease["metadata"]["name"] == *session).any(|lease| {
                let renewed = humantime::parse_rfc3339(text(&lease["spec"]["renewTime"])).expect("a time");
                let ttl = Duration::from_secs(lease["spec"]["leaseDurationSeconds"].as_u64().expect("a TTL"));
                renewed + ttl > SystemTime::now()
            })
        };

        let key = |lease: &Value| {
            let metadata = &lease["metadata"];
            let record = record(lease);
            if let Some(path) = metadata["annotations"]["foreign"].as_str() {
                return Some(format!("{path}/foreign-{}", text(&metadata["resourceVersion"])));
            }

            let (kind, fields) = record.as_object()?.iter().next()?;
            let path = fields["path"].as_str()?;
            let mark = if kind == "tombstone" { "!" } else { "" };
            match fields["attempt"].as_str() {
                Some(attempt) => is_alive(&fields["session"]).then(|| format!("{path}/{mark}{attempt}")),
                None => Some(path.to_owned()),
            }
        };

        let keys: Vec<_> = leases.iter().filter_map(key).filter(|key| key.starts_with(prefix)).collect();
        // Cases poll, and each listing costs a TLS handshake.
        tokio::time::sleep(Duration::from_millis(40)).await;
        keys
    }

    async fn dump(&self) -> Vec<String> {
        self.leases().await.iter().map(|lease| lease["metadata"]["name"].to_string()).collect()
    }

    async fn cut(&self) {
        self.proxy.cut();
    }

    async fn heal(&self) {
        self.proxy.heal();
        self.gateway.drop_events(false);
    }

    async fn cut_replies(&self) {
        self.proxy.cut_after_reply_bytes(0);
        self.proxy.drop_replies();
    }

    async fn hold_replies(&self) {
        self.proxy.hold_replies();
    }

    async fn drop_notifications(&self) {
        self.gateway.drop_events(true);
    }

    async fn restart(&self) {
        self.restart_after(self.servers.etcd.kill()).await;
    }

    async fn back_up(&self) {
        self.servers.etcd.back_up().await;
    }

    async fn restore(&self) {
        self.restart_after(self.servers.etcd.restore()).await;
    }

    /// Each watch starts with a listing, and uses no history.
    async fn compact(&self) {}

    fn address(&self) -> String {
        self.proxy.endpoint()
    }

    /// A token has no user, so the host in the URL tells the gateway the name.
    fn backend_with(&self, access: Access) -> Arc<dyn LockBackend> {
        let hosts = access.hosts.iter().map(|host| Host::parse("kubernetes", host).expect("host:port"));
        let (user, token) = access.login.unwrap_or_else(|| (String::new(), Access::USER.into()));
        let client = client_config(&format!("http://user{user}.invalid"));
        let config = KubernetesConfig::new(&self.namespace).client_config(client).token(token);
        Arc::new(
            KubernetesBackend::new(config.hosts(hosts).resolver(access.resolver)).expect("a valid namespace"),
        )
    }

    async fn require_password(&self, _namespace: &Namespace, password: &str) {
        self.servers.api.grant(&self.namespace, Access::READER, &["get", "list"]).await;
        self.change_password(password).await;
    }

    /// Because the server's tokens are fixed, the gateway turns the correct password into a token,
    /// and the server refuses any other password. `kubernetes_backend` rotates real tokens.
    async fn change_password(&self, password: &str) {
        let login =
            |user: &str, token: &str| format!("authorization: Bearer {token}\r\nhost: user{user}.invalid");
        let anonymous = (login("", Access::USER), "host: anonymous".to_owned());
        let users = [Access::USER, Access::READER, Access::GUEST]
            .map(|user| (login(user, password), login(user, user)));
        self.gateway.replace_in_heads(users.into_iter().chain([anonymous]));
    }

    async fn set_storage_full(&self, full: bool) {
        self.servers.api.set_quota_full(&self.namespace, full).await;
    }

    async fn set_connections_full(&self, _full: bool) {
        unreachable!("the API server has no connection limit")
    }
}
