//! The peers and server counters of etcd.

use async_trait::async_trait;
use leasehold_fixtures::servers::{Etcd, EtcdServer};

use super::{Counters, Counts, Members, SERVER, Setup, Started, WATCHES_OPENED};
use crate::Failure;
use crate::options::Options;
use crate::peers::{Foreign, Library, Native, Program};

pub(super) async fn start(options: &Options) -> Result<Started, Failure> {
    let members = Members::<Etcd>::start(options.setting, options.setting.server_options()).await?;
    let facts = vec![(SERVER, version(members.entry()).await?)];
    let setup = Setup::new(options, members.entry().endpoint(), members.pids(), facts, members).await?;
    let endpoint = &setup.endpoint;
    let ttl = options.ttl();
    let peers = vec![
        Native::boxed(Library::Leasehold, &format!("etcd://{endpoint}"), ttl),
        Program::start(Foreign::Go, endpoint, ttl).await,
        Native::boxed(Library::EtcdLock, endpoint, ttl),
        Native::boxed(Library::EtcdBaseline, endpoint, ttl),
    ];
    Ok((setup, peers))
}

pub(super) async fn version(server: &EtcdServer) -> Result<String, Failure> {
    let status = server.try_gateway("/v3/maintenance/status", "{}").await?;
    Ok(format!("etcd {}", status["version"].as_str().ok_or("etcd reports no version")?))
}

#[async_trait(?Send)]
impl Counters for Members<Etcd> {
    async fn read(&self, _peer: &str) -> Result<Counts, Failure> {
        let metrics = self.entry().metrics().await;
        self.check_role(metrics.sum("etcd_server_is_leader") > 0.0)?;
        let received = |method| metrics.with("grpc_server_msg_received_total", &[("grpc_method", method)]);
        // Renewals are periodic and independent of the locks.
        let requests = metrics.sum("grpc_server_msg_received_total") - received("LeaseKeepAlive");
        Ok(vec![
            ("requests", requests),
            (WATCHES_OPENED, received("Watch")),
            ("commits", metrics.sum("etcd_server_proposals_applied_total")),
            ("events", metrics.sum("etcd_debugging_mvcc_events_total")),
        ])
    }
}
