//! What a fault is.

use std::fmt;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use leasehold_history::Recorder;
use leasehold_testkit::servers::ServerOptions;
use tokio::sync::{Mutex, OwnedMutexGuard};

use crate::event_log::EventLog;
use crate::seeded_rng::SeededRng;
use crate::service::{Service, ServiceKind};
use crate::worker_pool::WorkerPool;

/// The milliseconds of a fault that outlasts the TTL that a coordinator has by default.
pub(super) const LONGER_THAN_A_TTL: RangeInclusive<u64> = 17_000..=25_000;

/// Where faults happen.
pub struct FaultContext {
    /// The servers.
    pub service: Box<dyn Service>,
    /// The worker processes with their proxies.
    pub pool: WorkerPool,
    /// The service's own word.
    pub event_log: EventLog,
    /// In the name of the nemesis.
    pub recorder: Recorder,
    /// The TTL of the sessions.
    pub ttl: Duration,
    /// Who has the servers: see [`FaultContext::reserve_servers`].
    pub servers: Arc<Mutex<()>>,
}

impl FaultContext {
    /// The servers for one fault alone: two at once could take the quorum for as long as either lasts.
    pub fn reserve_servers(&self) -> Option<OwnedMutexGuard<()>> {
        Arc::clone(&self.servers).try_lock_owned().ok()
    }
}

impl fmt::Debug for FaultContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FaultContext").field("service", &self.service.kind()).finish_non_exhaustive()
    }
}

/// What a fault does something to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FaultClass {
    /// A worker process.
    Client,
    /// The way between a worker process and a server.
    Connection,
    /// A server.
    Server,
    /// What is kept at the service, by somebody else's hand.
    Admin,
}

/// What a fault breaks by design, so that nobody can promise it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Exemptions {
    /// Only the fence saves the resource: a run with this fault has to see at least one stale access rejected.
    pub only_the_fence: bool,
    /// Two may believe at the same time that they hold.
    pub two_holders: bool,
    /// How much later than it happened the event log may see something, beyond what it may anyway.
    pub event_log_lag: Duration,
    /// How much longer than otherwise it may take until everybody gets on after it.
    pub recovery: Duration,
}

/// What a fault is about to do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Injection {
    /// To what, for the history.
    pub target: String,
    /// How long it goes on; one that takes no time is not healed.
    pub duration: Duration,
}

/// A family of faults.
///
/// The nemesis calls [`choose_target`](Fault::choose_target), [`inject`](Fault::inject), and after the time that it lasts [`heal`](Fault::heal), in this order and each once,
/// again and again. What was reserved for it is given back by `heal`. A fault that lasts no time is over when `inject` returns, and gives
/// back there.
#[async_trait]
pub trait Fault: Send {
    /// As it is called on a command line and in the history.
    fn name(&self) -> &'static str;

    /// What it does something to.
    fn class(&self) -> FaultClass;

    /// The services that it can be done to.
    fn services(&self) -> &'static [ServiceKind] {
        &ServiceKind::ALL
    }

    /// The programs that have to be installed, each with its Debian package.
    fn required_programs(&self) -> &'static [(&'static str, &'static str)] {
        &[]
    }

    /// How the servers have to be started for it.
    fn prepare(&self, options: ServerOptions) -> ServerOptions {
        options
    }

    /// What it breaks by design.
    fn exemptions(&self) -> Exemptions {
        Exemptions::default()
    }

    /// Whether it is written down by itself, with events of its own, and not as a fault.
    fn records_own_events(&self) -> bool {
        false
    }

    /// Chooses a target; `None` if there is none at the moment.
    async fn choose_target(&mut self, context: &FaultContext, rng: &mut SeededRng) -> Option<Injection>;

    /// Does it.
    async fn inject(&mut self, context: &FaultContext, rng: &mut SeededRng);

    /// Ends it; returns when it is over.
    async fn heal(&mut self, _context: &FaultContext) {}
}
