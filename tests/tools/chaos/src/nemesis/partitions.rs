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
pub(super) enum PartitionKind {
    /// All packets between the leader and its peers are lost.
    Leader,
    /// All packets between a follower and its peers are lost.
    Follower,
    /// Either the packets to the leader or those from it are lost.
    LeaderOneWay,
    /// The leader's peers see their connections reset, so they can elect a new leader at once. The
    /// old one hears nothing, and keeps serving its clients.
    LeaderReset,
}

/// A partition between a member and its peers.
#[derive(Debug)]
pub(super) struct Partition {
    kind: PartitionKind,
    network: OnceLock<Network>,
    target: Option<(usize, OwnedMutexGuard<()>)>,
}

impl Partition {
    pub(super) fn new(kind: PartitionKind) -> Self {
        Self { kind, network: OnceLock::new(), target: None }
    }
}

#[async_trait]
impl Fault for Partition {
    fn name(&self) -> &'static str {
        match self.kind {
            PartitionKind::Leader => "partition-leader",
            PartitionKind::Follower => "partition-follower",
            PartitionKind::LeaderOneWay => "one-way-leader",
            PartitionKind::LeaderReset => "reset-leader",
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

    fn needs_long_holds(&self) -> bool {
        matches!(self.kind, PartitionKind::LeaderOneWay | PartitionKind::LeaderReset)
    }

    async fn choose_target(&mut self, context: &FaultContext, rng: &SeededRng) -> Option<Injection> {
        let reserved = context.reserve_servers()?;
        let leader = context.service.servers().leader().await?;
        let target = match self.kind {
            PartitionKind::Leader | PartitionKind::LeaderOneWay | PartitionKind::LeaderReset => leader,
            PartitionKind::Follower => (leader + 1 + rng.index(2)) % 3,
        };
        self.target = Some((target, reserved));

        let lasts = match self.kind {
            // From less than a TTL to longer than any server keeps serving without a quorum.
            PartitionKind::Leader | PartitionKind::Follower | PartitionKind::LeaderOneWay => 500..=8_000,
            // Long enough for a new leader to expire the sessions that stayed with the old one.
            PartitionKind::LeaderReset => 6_000..=9_000,
        };
        Some(Injection { target: format!("server {target}"), duration: rng.millis_in(lasts) })
    }

    async fn inject(&mut self, _context: &FaultContext, rng: &SeededRng) {
        let (Some(network), &Some((target, _))) = (self.network.get(), &self.target) else { return };
        let peers = network.peers(target);
        match self.kind {
            PartitionKind::Leader | PartitionKind::Follower => network.isolate(target),
            PartitionKind::LeaderOneWay => {
                let is_inbound = rng.chance(500);
                for peer in peers {
                    let (from, to) = if is_inbound { (peer, target) } else { (target, peer) };
                    network.cut_one_way(from, to);
                }
            }
            PartitionKind::LeaderReset => peers.for_each(|peer| network.reset_one_way(peer, target)),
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
