use std::path::PathBuf;
use std::time::Duration;

use async_trait::async_trait;
use leasehold_fixtures::servers::{EtcdServer, KubernetesServer, ServerOptions};
use serde_json::Value;
use tokio::time::{sleep, timeout};

use super::{Servers, Service, ServiceKind};
use crate::event_log::{self, EventLog, ObservedEntry};
use crate::run::NAMESPACE;

/// Two API servers with the numbers 0 and 1, over an etcd with the number 2.
#[derive(Debug)]
pub struct KubernetesService {
    api: [KubernetesServer; 2],
    etcd: EtcdServer,
}

impl KubernetesService {
    /// Starts the servers, and creates the Kubernetes namespace.
    pub async fn start(options: ServerOptions) -> Self {
        let etcd = EtcdServer::start(options).await;
        let first = KubernetesServer::over(&etcd).await;
        first.create_namespace(NAMESPACE).await;
        Self { api: [first, KubernetesServer::over(&etcd).await], etcd }
    }

    fn server(&self, server: usize) -> &dyn Servers {
        self.api.get(server).map_or(&self.etcd, |api| api)
    }

    async fn send(&self, method: &str, suffix: &str) -> Result<Value, String> {
        let path = KubernetesServer::leases_path(NAMESPACE) + suffix;
        let sent = timeout(Duration::from_secs(3), self.api[0].try_send(method, &path, Value::Null)).await;
        sent.map_err(|_| "the API server does not answer")?.map_err(|error| error.to_string())
    }

    /// Lists the sessions, entries and tombstones.
    async fn leases(&self) -> Result<Vec<String>, String> {
        let list = self.send("GET", "?labelSelector=leasehold/kind!=register").await?;
        Ok(list["items"]
            .as_array()
            .into_iter()
            .flatten()
            .map(|lease| lease["metadata"]["name"].to_string())
            .collect())
    }
}

#[async_trait]
impl Service for KubernetesService {
    fn kind(&self) -> ServiceKind {
        ServiceKind::Kubernetes
    }

    fn servers(&self) -> &dyn Servers {
        self
    }

    fn file(&self) -> Option<PathBuf> {
        Some(self.api[0].kubeconfig("app"))
    }

    async fn end_session(&self, session: &str) -> Result<(), String> {
        self.send("DELETE", &format!("/leasehold-session-{session}")).await.map(drop)
    }

    async fn delete_entry(&self, entry: &ObservedEntry) -> Result<(), String> {
        self.send("DELETE", &format!("/{}", entry.key)).await.map(drop)
    }

    async fn serves(&self) -> bool {
        self.leases().await.is_ok()
    }

    fn start_event_log(&self, event_log: EventLog) {
        event_log::kubernetes::start(self.etcd.endpoint(), &event_log);
    }

    /// Keeps a session open first, because only sessions remove dead sessions.
    async fn leftovers(&self, namespace: &str) -> Result<Vec<String>, String> {
        if !self.leases().await?.is_empty() {
            let url =
                KubernetesServer::url(&format!("{NAMESPACE}/{namespace}"), &self.api[0].kubeconfig("app"));
            let observer = leasehold::connect(&url).await.map_err(|error| error.to_string())?;
            sleep(self.kind().ttl() * 2).await;
            observer.shutdown(Duration::MAX).await.map_err(|error| error.to_string())?;
        }
        self.leases().await
    }

    /// Each server also has a watch of its own, on the Leases of the servers.
    async fn watches(&self) -> Vec<String> {
        let mut watches = Vec::new();
        for api in &self.api {
            let Ok(Ok(metrics)) = timeout(Duration::from_secs(3), api.read_metrics()).await else { continue };
            let count = metrics.with("apiserver_longrunning_requests", &[("resource", "leases")]) as usize;
            watches.extend((1..count).map(|_| format!("a watch at {}", api.endpoint())));
        }
        watches
    }

    async fn object_counts(&self, _namespace: &str) -> Vec<(String, f64)> {
        let Ok(leases) = self.leases().await else { return Vec::new() };
        vec![("leases".into(), leases.len() as f64), ("watches".into(), self.watches().await.len() as f64)]
    }
}

#[async_trait]
impl Servers for KubernetesService {
    fn endpoints(&self) -> Vec<String> {
        self.api.iter().map(KubernetesServer::endpoint).collect()
    }

    fn count(&self) -> usize {
        self.api.len() + 1
    }

    fn dir(&self, server: usize) -> PathBuf {
        self.server(server).dir(0)
    }

    fn pid(&self, server: usize) -> Option<u32> {
        self.server(server).pid(0)
    }

    async fn kill(&self, server: usize) {
        self.server(server).kill(0).await;
    }

    async fn respawn(&self, server: usize) {
        self.server(server).respawn(0).await;
    }

    async fn ready(&self) {
        tokio::join!(self.etcd.ready(), self.api[0].ready(), self.api[1].ready());
    }

    async fn ready_or_exited(&self, server: usize) -> bool {
        self.server(server).ready_or_exited(0).await
    }

    fn pause(&self, server: usize) {
        self.server(server).pause(0);
    }

    fn resume(&self, server: usize) {
        self.server(server).resume(0);
    }

    async fn leader(&self) -> Option<usize> {
        Some(self.api.len())
    }
}
