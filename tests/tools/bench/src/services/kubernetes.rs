//! The peers and server counters of Kubernetes.

use async_trait::async_trait;
use leasehold_fixtures::servers::{EtcdServer, KubernetesServer};
use serde_json::{Value, json};

use super::{Counters, Counts, SERVER, Setup, Started};
use crate::Failure;
use crate::options::Options;
use crate::peers::{Foreign, Library, Native, Program};

const NAMESPACE: &str = "bench";

struct Servers {
    api: KubernetesServer,
    _etcd: EtcdServer,
}

pub(super) async fn start(options: &Options) -> Result<Started, Failure> {
    let etcd = EtcdServer::try_start(options.setting.server_options()).await?;
    let api = KubernetesServer::over(&etcd).await;
    api.create_namespace(NAMESPACE).await;
    api.grant(NAMESPACE, "guest", &["get", "create", "update"]).await;

    let version = api.send("GET", "/version", Value::Null).await["gitVersion"].take();
    let version = version.as_str().ok_or("Kubernetes reports no version")?.trim_start_matches('v');
    let facts =
        vec![(SERVER, format!("Kubernetes {version}")), ("its store", super::etcd::version(&etcd).await?)];

    let [ours, theirs] =
        ["app", "guest"].map(|user| api.kubeconfig_with("https://RELAY", json!({"token": user})));
    let direct = api.endpoint();
    let pids = [api.pid(), etcd.pid()];
    let setup = Setup::new(options, direct, pids, facts, Servers { api, _etcd: etcd }).await?;
    for file in [&ours, &theirs] {
        std::fs::write(file, std::fs::read_to_string(file)?.replace("RELAY", &setup.endpoint))?;
    }

    let peers = vec![
        Native::boxed(Library::Leasehold, &KubernetesServer::url(NAMESPACE, &ours), options.ttl()),
        Program::start(Foreign::ClientGo, &theirs.display().to_string(), options.ttl()).await,
    ];
    Ok((setup, peers))
}

#[async_trait(?Send)]
impl Counters for Servers {
    async fn read(&self, _peer: &str) -> Result<Counts, Failure> {
        let metrics = self.api.read_metrics().await?;
        let requests =
            |verb: &&str| metrics.with("apiserver_request_total", &[("resource", "leases"), ("verb", verb)]);
        // The server cannot count the upkeep of the sessions apart.
        Ok(vec![
            ("writes", ["POST", "PATCH", "DELETE"].iter().map(requests).sum()),
            ("reads", ["GET", "LIST", "WATCH"].iter().map(requests).sum()),
        ])
    }
}
