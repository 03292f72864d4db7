//! Slow, stalled, failing and full server disks.
//!
//! A server that cannot write exits. After the fault, the server restarts with its existing data.
//! The exception is ZooKeeper, whose servers are replaced after a failed write.

use std::time::Duration;

use async_trait::async_trait;
use leasehold_fixtures::servers::{ServerOptions, Storage, SyncFault, fill_disk, free_disk};
use leasehold_testkit::SeededRng;
use tokio::sync::OwnedMutexGuard;

use super::fault::{Exemptions, Fault, FaultClass, FaultContext, Injection, LONGER_THAN_A_TTL};
use crate::service::ServiceKind;

/// The time for a server to exit, restart and catch up. The cluster may have no leader meanwhile.
const RECOVERY: Duration = Duration::from_secs(10);

/// Large enough for every service to start: etcd preallocates two segments of 64 MB.
const SMALL_DISK_SIZE: Storage = Storage::Small(200);

/// A sync delay that outlasts any fault. The sync continues as soon as the fault is healed.
const STALL: Duration = Duration::from_secs(60);

/// Reserves the servers and picks a target, usually the leader.
async fn target(
    context: &FaultContext,
    state: DiskState,
    rng: &SeededRng,
) -> Option<(usize, OwnedMutexGuard<()>)> {
    let reserved = context.reserve_servers()?;
    let servers = context.service.servers().endpoints().len();
    let leader = context.service.servers().leader().await?;
    let step = if state == DiskState::StalledOnLeader || rng.chance(700) { 0 } else { rng.index(servers) };
    Some(((leader + step) % servers, reserved))
}

/// Restarts the server if necessary and waits until it is ready, because the next fault may stop
/// another server.
async fn recover_server(context: &FaultContext, server: usize) {
    let servers = context.service.servers();

    // Two rounds, because a server that still answers may be about to exit.
    for _ in 0..2 {
        if is_running(context, server) {
            servers.ready_or_exited(server).await;
        }
        if !is_running(context, server) {
            servers.respawn(server).await;
        }
    }

    servers.ready().await;
}

/// Replaces the server with an empty one, as the guide advises after a disk error on ZooKeeper.
///
/// A ZooKeeper server survives a failed write and rejoins the ensemble, but its files may now have
/// a gap in the log (ZOOKEEPER-4882), a torn record or mismatched epochs (compare ZOOKEEPER-2307).
/// The damage only shows at its next restart, which could be part of any later fault.
async fn replace_server(context: &FaultContext, server: usize) {
    let servers = context.service.servers();
    if is_running(context, server) {
        servers.kill(server).await;
    }

    context.service.replace(server).await;
    servers.ready().await;
}

fn is_running(context: &FaultContext, server: usize) -> bool {
    context.service.servers().pid(server).is_some_and(leasehold_fixtures::process::is_running)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DiskState {
    /// Each sync takes up to a TTL longer, for some seconds.
    Slow,
    /// Each sync has this delay, for longer than any TTL.
    SlowBy(Duration),
    /// No sync on the leader completes, for some seconds.
    StalledOnLeader,
    /// Each sync fails until the server exits.
    Failing,
    /// The disk is full for some seconds. The server may exit.
    Full,
}

/// A fault of one server's disk.
#[derive(Debug)]
pub(super) struct DiskFault {
    state: DiskState,
    target: Option<(usize, OwnedMutexGuard<()>)>,
    delay: Option<Duration>,
    sync_fault: Option<SyncFault>,
}

impl DiskFault {
    pub(super) fn new(state: DiskState) -> Self {
        Self { state, target: None, delay: None, sync_fault: None }
    }
}

#[async_trait]
impl Fault for DiskFault {
    fn name(&self) -> &'static str {
        match self.state {
            DiskState::Slow | DiskState::SlowBy(_) => "slow-fsync",
            DiskState::StalledOnLeader => "stall-leader",
            DiskState::Failing => "eio",
            DiskState::Full => "disk-full",
        }
    }

    fn class(&self) -> FaultClass {
        FaultClass::Server
    }

    fn services(&self) -> &'static [ServiceKind] {
        match self.state {
            DiskState::StalledOnLeader => &[ServiceKind::Etcd, ServiceKind::ZooKeeper],
            _ => &ServiceKind::SINGLE_PROCESS,
        }
    }

    fn required_programs(&self) -> &'static [(&'static str, &'static str)] {
        if self.state == DiskState::Full { &[("mount", "mount")] } else { &[("strace", "strace")] }
    }

    fn prepare(&self, options: ServerOptions) -> ServerOptions {
        if self.state == DiskState::Full { options.storage(SMALL_DISK_SIZE) } else { options }
    }

    fn exemptions(&self) -> Exemptions {
        Exemptions { recovery: RECOVERY, event_log_lag: RECOVERY, ..Exemptions::default() }
    }

    fn needs_long_holds(&self) -> bool {
        self.state == DiskState::StalledOnLeader
    }

    async fn choose_target(&mut self, context: &FaultContext, rng: &SeededRng) -> Option<Injection> {
        let (server, reserved) = target(context, self.state, rng).await?;
        self.target = Some((server, reserved));
        let ttl = u64::try_from(context.ttl.as_millis()).unwrap_or(u64::MAX);
        let (delay, lasts) = match self.state {
            DiskState::Slow => (Some(rng.millis_in(20..=ttl)), 1_000..=8_000),
            DiskState::SlowBy(delay) => (Some(delay), LONGER_THAN_A_TTL),
            // From an election timeout to longer than an election and a TTL together.
            DiskState::StalledOnLeader => (Some(STALL), 2_000..=9_000),
            DiskState::Failing => (None, 500..=4_000),
            DiskState::Full => (None, 1_000..=6_000),
        };
        self.delay = delay;
        let by = delay.map(|delay| format!(" by {delay:?}")).unwrap_or_default();
        Some(Injection { target: format!("server {server}{by}"), duration: rng.millis_in(lasts) })
    }

    async fn inject(&mut self, context: &FaultContext, _rng: &SeededRng) {
        let Some((server, _)) = &self.target else { return };
        if self.state == DiskState::Full {
            fill_disk(&context.service.servers().dir(*server));
        } else if let Some(pid) = context.service.servers().pid(*server) {
            self.sync_fault = Some(match self.delay {
                Some(delay) => SyncFault::slow(pid, delay).await,
                None => SyncFault::failing(pid).await,
            });
        }
    }

    async fn heal(&mut self, context: &FaultContext) {
        let Some((server, _reserved)) = self.target.take() else { return };
        // An etcd leader that recovers from a stall revokes leases that its successor has renewed,
        // so it must not get that far.
        if self.state == DiskState::StalledOnLeader && context.service.kind() == ServiceKind::Etcd {
            if let Some(stall) = self.sync_fault.take() {
                stall.kill_process();
            }
            context.service.servers().kill(server).await;
        }

        self.sync_fault = None;
        if self.state == DiskState::Full {
            free_disk(&context.service.servers().dir(server));
        }

        let writes_failed = matches!(self.state, DiskState::Failing | DiskState::Full);
        if writes_failed && context.service.kind() == ServiceKind::ZooKeeper {
            replace_server(context, server).await;
        } else {
            recover_server(context, server).await;
        }
    }
}
