//! Kubernetes' sample is a list of Leases. The backend's own tests also open it, without a server.

use std::fs;
use std::path::Path;

use leasehold_fixtures::servers::{EtcdServer, KubernetesServer, ServerOptions};
use leasehold_kubernetes::KubernetesScheme;
use leasehold_stored_data::{backend_at, check_records, check_tokens, sample_dirs};
use serde_json::Value;

const NAMESPACE: &str = "locks";

async fn restore(sample: &Path, etcd: &EtcdServer) -> KubernetesServer {
    let lines = fs::read_to_string(sample.join("leases.jsonl")).unwrap();
    let leases: Vec<Value> = lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect();

    // A Lease can't be created with its old revision, so bring etcd up to the sample's first.
    let revision =
        |lease: &Value| lease["metadata"]["resourceVersion"].as_str().unwrap().parse::<u64>().unwrap();
    for _ in 0..leases.iter().map(revision).max().unwrap() {
        etcd.gateway("/v3/kv/put", r#"{"key": "eA=="}"#).await;
    }

    let server = KubernetesServer::over(etcd).await;
    server.create_namespace(NAMESPACE).await;
    for mut lease in leases {
        lease["metadata"]["resourceVersion"].take();
        server.send("POST", &KubernetesServer::leases_path(NAMESPACE), lease).await;
    }
    server
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn samples_open() {
    for sample in sample_dirs("kubernetes") {
        let etcd = EtcdServer::start(ServerOptions::default()).await;
        let server = restore(&sample, &etcd).await;
        let backend =
            backend_at(KubernetesScheme, &KubernetesServer::url(NAMESPACE, &server.kubeconfig("app")));

        check_tokens(&backend).await;
        check_records(&backend).await;
    }
}
