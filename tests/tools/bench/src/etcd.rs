//! The peers and server counters of etcd.

use async_trait::async_trait;
use leasehold_fixtures::servers::EtcdServer;

use crate::Failure;
use crate::floors::{Conditions, EtcdFloor};
use crate::machine::first_output_line;
use crate::options::Setting;
use crate::peers::{EtcdLock, Peer, Program};
use crate::run::{Counts, Setup, Target, WATCHES_OPENED};

pub(crate) async fn set_up(setting: Setting) -> Result<Setup, Failure> {
    let server = EtcdServer::try_start(setting.server_options()).await?;
    let facts = vec![("server", first_output_line("etcd", "--version"))];
    let mut setup = Setup::new(setting, server, facts, |server| server).await?;
    let endpoint = setup.endpoint.clone();
    for conditions in [Conditions::EmptyQueue, Conditions::Leasehold] {
        setup.peers.push(Box::new(EtcdFloor::connect(&endpoint, conditions).await?));
    }
    setup.add_leasehold(&format!("etcd://{endpoint}")).await?;
    setup.peers.push(Box::new(EtcdLock::connect(&endpoint).await?));
    setup.add("Go's concurrency.Mutex", Program::go(&endpoint).await);
    Ok(setup)
}

#[async_trait]
impl Target for EtcdServer {
    async fn counts(&self, _client: &dyn Peer) -> Result<Counts, Failure> {
        let metrics = self.metrics().await;
        let received = |method| metrics.with("grpc_server_msg_received_total", &[("grpc_method", method)]);
        // Renewals are periodic and independent of the locks.
        let requests = metrics.sum("grpc_server_msg_received_total") - received("LeaseKeepAlive");
        Ok(vec![
            ("requests", requests),
            (WATCHES_OPENED, received("Watch")),
            ("commits", metrics.sum("etcd_server_proposals_applied_total")),
            ("ranges read", metrics.sum("etcd_debugging_mvcc_range_total")),
            ("events", metrics.sum("etcd_debugging_mvcc_events_total")),
            ("bytes sent", metrics.sum("etcd_network_client_grpc_sent_bytes_total")),
        ])
    }
}
