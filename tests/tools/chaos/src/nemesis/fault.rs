//! The `Fault` trait and its supporting types.

use std::fmt;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use leasehold_fixtures::servers::ServerOptions;
use leasehold_history::Recorder;
use leasehold_testkit::SeededRng;
use tokio::sync::{Mutex, OwnedMutexGuard};

use crate::event_log::EventLog;
use crate::service::{Service, ServiceKind};
use crate::worker_pool::WorkerPool;

/// A fault duration in milliseconds that exceeds the TTL of 15 s.
pub(super) const LONGER_THAN_A_TTL: RangeInclusive<u64> = 17_000..=25_000;

/// The parts of a run that faults act on.
pub struct FaultContext {
    /// The servers.
    pub service: Box<dyn Service>,
    /// The worker processes with their proxies.
    pub pool: WorkerPool,
    /// The service's event log.
    pub event_log: EventLog,
    /// The recorder of the nemesis.
    pub recorder: Recorder,
    /// The TTL of the sessions.
    pub ttl: Duration,
    /// The reservation of the servers; see [`FaultContext::reserve_servers`].
    pub servers: Arc<Mutex<()>>,
}

impl FaultContext {
    /// Reserves the servers for a single fault. Two concurrent faults could break the quorum.
    pub fn reserve_servers(&self) -> Option<OwnedMutexGuard<()>> {
        Arc::clone(&self.servers).try_lock_owned().ok()
    }
}

impl fmt::Debug for FaultContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FaultContext").field("service", &self.service.kind()).finish_non_exhaustive()
    }
}

/// The kind of target of a fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FaultClass {
    /// A worker process.
    Client,
    /// The connection between a worker process and a server.
    Connection,
    /// A server.
    Server,
    /// The service's data, changed by an administrator.
    Admin,
}

/// The guarantees that a fault weakens by design.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Exemptions {
    /// `true` if only the fence protects the resource. The run must then have a stale rejection.
    pub expects_stale_rejection: bool,
    /// `true` if the servers' clock jumps, which can give a Redis lock two holders.
    pub clock_jumps: bool,
    /// The additional delay allowed for the event log.
    pub event_log_lag: Duration,
    /// The additional time allowed for progress after the fault.
    pub recovery: Duration,
}

/// A planned injection of a fault.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Injection {
    /// The target's name in the history.
    pub target: String,
    /// The fault's duration. If zero, `heal` is not called.
    pub duration: Duration,
}

/// A family of faults.
///
/// For each injection, the nemesis calls [`choose_target`](Fault::choose_target), then
/// [`inject`](Fault::inject), then [`heal`](Fault::heal) after the fault's duration. `heal`
/// releases any reservation. A fault with zero duration must end and release its reservation within
/// `inject`.
#[async_trait]
pub trait Fault: Send {
    /// Returns the name used on the command line and in the history.
    fn name(&self) -> &'static str;

    /// Returns the kind of target.
    fn class(&self) -> FaultClass;

    /// Returns the supported services.
    fn services(&self) -> &'static [ServiceKind] {
        &ServiceKind::ALL
    }

    /// Returns the required programs, each with its Debian package.
    fn required_programs(&self) -> &'static [(&'static str, &'static str)] {
        &[]
    }

    /// Adds the server options that the fault needs.
    fn prepare(&self, options: ServerOptions) -> ServerOptions {
        options
    }

    /// Returns the guarantees that the fault weakens by design.
    fn exemptions(&self) -> Exemptions {
        Exemptions::default()
    }

    /// Returns `true` if the fault is aimed at holders that stay with one server for longer than a
    /// TTL. Runs with such a fault add [long holds](crate::run::Workload::long_holds).
    fn needs_long_holds(&self) -> bool {
        false
    }

    /// Returns `true` if the fault records its own events instead of a `Fault` event.
    fn records_own_events(&self) -> bool {
        false
    }

    /// Chooses a target; `None` if there is none at the moment.
    async fn choose_target(&mut self, context: &FaultContext, rng: &SeededRng) -> Option<Injection>;

    /// Injects the fault.
    async fn inject(&mut self, context: &FaultContext, rng: &SeededRng);

    /// Heals the fault and waits for recovery.
    async fn heal(&mut self, _context: &FaultContext) {}
}
