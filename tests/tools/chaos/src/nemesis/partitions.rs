//! Partitions that separate a member from its quorum while its clients stay connected.
//!
//! The servers run in network namespaces of their own: see [`leasehold_fixtures::network`].

use std::sync::OnceLock;
use std::time::Duration;

use async_trait::async_trait;
use leasehold_fixtures::network::Network;
use leasehold_fixtures::servers::ServerOptions;
use leasehold_testkit::SeededRng;
use tokio::sync::OwnedMutexGuard;

use super::fault::{Exemptions, Fault, FaultClass, FaultContext, Injection};
use crate::service::ServiceKind;

/// The time for retransmissions after a partition (some seconds), and for the member to catch up.
const RECOVERY: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MemberRole {
    Leader,
    Follower,
}

/// A loss of all packets between a member and its peers, in both directions.
#[derive(Debug)]
pub(super) struct Partition {
    role: MemberRole,
    network: OnceLock<Network>,
    target: Option<(usize, OwnedMutexGuard<()>)>,
}

impl Partition {
    pub(super) fn of(role: MemberRole) -> Self {
        Self { role, network: OnceLock::new(), target: None }
    }
}

#[async_trait]
impl Fault for Partition {
    fn name(&self) -> &'static str {
        match self.role {
            MemberRole::Leader => "partition-leader",
            MemberRole::Follower => "partition-follower",
        }
    }

    fn class(&self) -> FaultClass {
        FaultClass::Server
    }

    fn services(&self) -> &'static [ServiceKind] {
        &[ServiceKind::Etcd, ServiceKind::ZooKeeper]
    }

    fn required_programs(&self) -> &'static [(&'static str, &'static str)] {
        &[("ip", "iproute2"), ("nft", "nftables"), ("nsenter", "util-linux")]
    }

    fn prepare(&self, options: ServerOptions) -> ServerOptions {
        // One network for all partitions of a run.
        let network = options.configured_network().cloned().unwrap_or_else(|| Network::start(3));
        let options = options.network(&network);
        let _ = self.network.set(network);
        options
    }

    fn exemptions(&self) -> Exemptions {
        Exemptions { event_log_lag: RECOVERY, recovery: RECOVERY, ..Exemptions::default() }
    }

    async fn choose_target(&mut self, context: &FaultContext, rng: &SeededRng) -> Option<Injection> {
        let reserved = context.reserve_servers()?;
        let leader = context.service.servers().leader().await?;
        let target = match self.role {
            MemberRole::Leader => leader,
            MemberRole::Follower => (leader + 1 + rng.index(2)) % 3,
        };
        self.target = Some((target, reserved));
        // From less than a TTL to longer than any server keeps serving without a quorum.
        Some(Injection { target: format!("server {target}"), duration: rng.millis_in(500..=8_000) })
    }

    async fn inject(&mut self, _context: &FaultContext, _rng: &SeededRng) {
        if let (Some(network), Some((target, _))) = (self.network.get(), &self.target) {
            network.isolate(*target);
        }
    }

    async fn heal(&mut self, context: &FaultContext) {
        if let Some(network) = self.network.get() {
            network.heal();
        }
        // Recover before the next fault removes another member.
        context.service.servers().ready().await;
        self.target = None;
    }
}
