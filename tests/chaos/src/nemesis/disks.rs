//! Slow, failing and full server disks.
//!
//! A server that cannot write exits. After the fault, the server restarts with its existing data.

use std::time::Duration;

use async_trait::async_trait;
use leasehold_testkit::servers::{ServerOptions, Storage, SyncFault, fill_disk, free_disk};
use tokio::sync::OwnedMutexGuard;
use tokio::time::timeout;

use super::fault::{Exemptions, Fault, FaultClass, FaultContext, Injection, LONGER_THAN_A_TTL};
use crate::seeded_rng::SeededRng;
use crate::service::ServiceKind;

/// The time for a server to exit, restart and catch up. The cluster may have no leader meanwhile.
const RECOVERY: Duration = Duration::from_secs(10);

/// Large enough for every service to start: etcd preallocates two segments of 64 MB.
const SMALL_DISK_SIZE: Storage = Storage::Small(200);

const STRACE: &[(&str, &str)] = &[("strace", "strace")];

/// Reserves the servers and picks a target, usually the leader.
async fn target(context: &FaultContext, rng: &mut SeededRng) -> Option<(usize, OwnedMutexGuard<()>)> {
    let reserved = context.reserve_servers()?;
    let servers = context.service.servers().endpoints().len();
    let leader = context.service.servers().leader().await?;
    let step = if rng.percent(70) { 0 } else { rng.below(servers) };
    Some(((leader + step) % servers, reserved))
}

/// Restarts the server if necessary and waits until it is ready, because the next fault may stop
/// another server. Wipes corrupted data as an operator would; the remaining servers have a copy.
async fn recover_server(context: &FaultContext, server: usize) {
    let servers = context.service.servers();
    let is_corrupted = || context.service.is_corrupted(server);
    // Two rounds: the server may be about to exit, or may detect corruption only at its restart.
    for _ in 0..2 {
        if is_running(context, server) {
            // A server with corrupted data may neither serve nor exit.
            let _ = timeout(RECOVERY * 3, servers.ready_or_exited(server)).await;
        }
        if is_corrupted() {
            if is_running(context, server) {
                servers.kill(server).await;
            }
            eprintln!("server {server} has corrupted data, and restarts empty");
            context.service.wipe(server);
        }
        if !is_running(context, server) {
            servers.respawn(server).await;
        }
    }
    servers.ready().await;
}

fn is_running(context: &FaultContext, server: usize) -> bool {
    context.service.servers().pid(server).is_some_and(leasehold_testkit::process::is_running)
}

/// Each sync takes longer.
#[derive(Debug, Default)]
pub(super) struct SlowFsync {
    /// A fixed delay, applied for longer than any TTL. With `None`, a random delay of up to a TTL
    /// applies for some seconds.
    always_by: Option<Duration>,
    target: Option<(usize, OwnedMutexGuard<()>)>,
    by: Duration,
    fault: Option<SyncFault>,
}

impl SlowFsync {
    pub(super) fn by(delay: Duration) -> Self {
        Self { always_by: Some(delay), ..Self::default() }
    }
}

#[async_trait]
impl Fault for SlowFsync {
    fn name(&self) -> &'static str {
        "slow-fsync"
    }

    fn class(&self) -> FaultClass {
        FaultClass::Server
    }

    fn services(&self) -> &'static [ServiceKind] {
        &ServiceKind::SINGLE_PROCESS
    }

    fn required_programs(&self) -> &'static [(&'static str, &'static str)] {
        STRACE
    }

    fn exemptions(&self) -> Exemptions {
        Exemptions { recovery: RECOVERY, event_log_lag: RECOVERY, ..Exemptions::default() }
    }

    async fn choose_target(&mut self, context: &FaultContext, rng: &mut SeededRng) -> Option<Injection> {
        let (server, reserved) = target(context, rng).await?;
        self.target = Some((server, reserved));
        let lasts = match self.always_by {
            Some(delay) => {
                self.by = delay;
                rng.millis(LONGER_THAN_A_TTL)
            }
            None => {
                let ttl = u64::try_from(context.ttl.as_millis()).unwrap_or(u64::MAX);
                self.by = rng.millis(20..=ttl);
                rng.millis(1_000..=8_000)
            }
        };
        Some(Injection { target: format!("server {server} by {:?}", self.by), duration: lasts })
    }

    async fn inject(&mut self, context: &FaultContext, _rng: &mut SeededRng) {
        let Some((server, _)) = &self.target else { return };
        if let Some(pid) = context.service.servers().pid(*server) {
            self.fault = Some(SyncFault::slow(pid, self.by).await);
        }
    }

    async fn heal(&mut self, context: &FaultContext) {
        self.fault = None;
        if let Some((server, _reserved)) = self.target.take() {
            recover_server(context, server).await;
        }
    }
}

/// Each sync fails until the server exits.
#[derive(Debug, Default)]
pub(super) struct Eio {
    target: Option<(usize, OwnedMutexGuard<()>)>,
    fault: Option<SyncFault>,
}

#[async_trait]
impl Fault for Eio {
    fn name(&self) -> &'static str {
        "eio"
    }

    fn class(&self) -> FaultClass {
        FaultClass::Server
    }

    fn services(&self) -> &'static [ServiceKind] {
        &ServiceKind::SINGLE_PROCESS
    }

    fn required_programs(&self) -> &'static [(&'static str, &'static str)] {
        STRACE
    }

    fn exemptions(&self) -> Exemptions {
        Exemptions { event_log_lag: RECOVERY, recovery: RECOVERY, ..Exemptions::default() }
    }

    async fn choose_target(&mut self, context: &FaultContext, rng: &mut SeededRng) -> Option<Injection> {
        let (server, reserved) = target(context, rng).await?;
        self.target = Some((server, reserved));
        Some(Injection { target: format!("server {server}"), duration: rng.millis(500..=4_000) })
    }

    async fn inject(&mut self, context: &FaultContext, _rng: &mut SeededRng) {
        let Some((server, _)) = &self.target else { return };
        if let Some(pid) = context.service.servers().pid(*server) {
            self.fault = Some(SyncFault::failing(pid).await);
        }
    }

    async fn heal(&mut self, context: &FaultContext) {
        self.fault = None;
        if let Some((server, _reserved)) = self.target.take() {
            recover_server(context, server).await;
        }
    }
}

/// The disk is full for some seconds. The server may exit.
#[derive(Debug, Default)]
pub(super) struct DiskFull {
    target: Option<(usize, OwnedMutexGuard<()>)>,
}

#[async_trait]
impl Fault for DiskFull {
    fn name(&self) -> &'static str {
        "disk-full"
    }

    fn class(&self) -> FaultClass {
        FaultClass::Server
    }

    fn services(&self) -> &'static [ServiceKind] {
        &ServiceKind::SINGLE_PROCESS
    }

    fn required_programs(&self) -> &'static [(&'static str, &'static str)] {
        &[("mount", "mount")]
    }

    fn prepare(&self, options: ServerOptions) -> ServerOptions {
        options.storage(SMALL_DISK_SIZE)
    }

    fn exemptions(&self) -> Exemptions {
        Exemptions { event_log_lag: RECOVERY, recovery: RECOVERY, ..Exemptions::default() }
    }

    async fn choose_target(&mut self, context: &FaultContext, rng: &mut SeededRng) -> Option<Injection> {
        let (server, reserved) = target(context, rng).await?;
        self.target = Some((server, reserved));
        Some(Injection { target: format!("server {server}"), duration: rng.millis(1_000..=6_000) })
    }

    async fn inject(&mut self, context: &FaultContext, _rng: &mut SeededRng) {
        if let Some((server, _)) = &self.target {
            fill_disk(&context.service.servers().dir(*server));
        }
    }

    async fn heal(&mut self, context: &FaultContext) {
        if let Some((server, _reserved)) = self.target.take() {
            free_disk(&context.service.servers().dir(server));
            recover_server(context, server).await;
        }
    }
}
