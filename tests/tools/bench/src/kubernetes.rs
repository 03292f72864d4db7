//! The peers and server counters of Kubernetes.

use async_trait::async_trait;
use leasehold_fixtures::servers::{EtcdServer, KubernetesServer};
use serde_json::{Value, json};

use crate::machine::first_output_line;
use crate::options::Setting;
use crate::peers::{Leasehold, Peer, Program, Variant};
use crate::run::{Counts, Setup, Target};
use crate::{Failure, process};

const NAMESPACE: &str = "bench";

struct Servers {
    api: KubernetesServer,
    etcd: EtcdServer,
}

/// There is no floor, so leasehold is the first peer.
pub(crate) async fn set_up(setting: Setting) -> Result<Setup, Failure> {
    let etcd = EtcdServer::try_start(setting.server_options()).await?;
    let api = KubernetesServer::over(&etcd).await;
    api.create_namespace(NAMESPACE).await;
    api.grant(NAMESPACE, "guest", &["get", "create", "update"]).await;
    let version = api.send("GET", "/version", Value::Null).await["gitVersion"].take();
    let facts = vec![
        ("server", format!("kube-apiserver {}", version.as_str().unwrap_or_default())),
        ("its store", first_output_line("etcd", "--version")),
    ];
    let [ours, theirs] =
        ["app", "guest"].map(|user| api.kubeconfig_with("https://RELAY", json!({"token": user})));
    let mut setup = Setup::new(setting, api, facts, |api| Servers { api, etcd }).await?;
    for file in [&ours, &theirs] {
        std::fs::write(file, std::fs::read_to_string(file)?.replace("RELAY", &setup.endpoint))?;
    }
    // Each session sees all changes under its prefix, so the variants get separate prefixes.
    for variant in [Variant::Default, Variant::GuardDropped, Variant::OneProcess] {
        let url = KubernetesServer::url(&format!("{NAMESPACE}/{}", variant as u8), &ours);
        setup.peers.push(Box::new(Leasehold::connect(&url, variant).await?));
    }
    setup.add("client-go", Program::client_go(&theirs).await);
    Ok(setup)
}

#[async_trait]
impl Target for Servers {
    async fn counts(&self, _client: &dyn Peer) -> Result<Counts, Failure> {
        let metrics = self.api.read_metrics().await?;
        let requests =
            |verb: &&str| metrics.with("apiserver_request_total", &[("resource", "leases"), ("verb", verb)]);
        let etcd = process::processor_time(self.etcd.pid().ok_or("etcd has ended")?)?;
        // The server cannot count the upkeep of the sessions apart.
        Ok(vec![
            ("writes", ["POST", "PATCH", "DELETE"].iter().map(requests).sum()),
            ("reads", ["GET", "LIST", "WATCH"].iter().map(requests).sum()),
            ("etcd µs", etcd.as_secs_f64() * 1e6),
        ])
    }
}
