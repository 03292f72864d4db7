//! A simulated process.
//!
//! # Implementation
//!
//! 1. A process is a coordinator, a connection and workers, all behind the same poll hook.
//! 2. The hook *pauses* the process. A *dead* process is never resumed: its tasks stay suspended
//!    until the runtime is dropped.
//! 3. A new *incarnation* replaces a dead process, with its own hook, connection and coordinator.
//!    Each worker continues after its interrupted step.
//! 4. A shutdown replaces only the coordinator.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use leasehold_core::Coordinator;
use leasehold_core::backend::sync::Mutex;
use leasehold_core::backend::{BackendError, Session, Timestamp};
use leasehold_core::cohort::{CohortConfig, CohortMutex};
use leasehold_core::config::HolderInfo;
use leasehold_history::Recorder;
use leasehold_memory::MemoryBackend;
use leasehold_testkit::SeededRng;
use leasehold_testkit::hooks::{BackendHooks, HookedBackend};
use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::log::Log;
use crate::mutual_exclusion::ExclusionChecker;
use crate::outages::Outages;
use crate::pause_control::PauseControl;
use crate::simulation::{MUTEXES, Simulation};

pub(crate) struct Process {
    pub(crate) number: usize,
    incarnations: AtomicU64,
    incarnation: Mutex<Arc<Incarnation>>,
    pub(crate) workers: Vec<Mutex<WorkerPosition>>,
}

/// A worker's progress through its steps.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct WorkerPosition {
    /// The number of started steps.
    pub(crate) begun: usize,
    /// `true` if no step remains.
    pub(crate) is_done: bool,
}

/// A process from its start to its death.
pub(crate) struct Incarnation {
    pub(crate) name: Arc<str>,
    pub(crate) pause_control: PauseControl,
    pub(crate) backend: MemoryBackend,
    pub(crate) recorder: Recorder,
    rng: SeededRng,
    dead: AtomicBool,
    /// The end of the last pause, or the start time.
    pub(crate) running_since: Mutex<Timestamp>,
    /// `None` between a shutdown and the next coordinator.
    connected: watch::Sender<Option<Connected>>,
    /// The number of coordinator shutdowns.
    pub(crate) shutdowns: AtomicUsize,
}

/// The handles shared by a process's workers.
#[derive(Clone)]
pub(crate) struct Connected {
    pub(crate) coordinator: Coordinator,
    /// A cohort per mutex.
    pub(crate) cohorts: [CohortMutex; 2],
}

impl Process {
    pub(crate) fn new(simulation: &Arc<Simulation>, number: usize, workers: usize) -> Self {
        let incarnation = Mutex::new(Incarnation::begin(simulation, number, 0));
        let workers = (0..workers).map(|_| Mutex::default()).collect();
        Self { number, incarnations: AtomicU64::new(0), incarnation, workers }
    }

    pub(crate) fn position(&self, worker: usize) -> std::sync::MutexGuard<'_, WorkerPosition> {
        self.workers[worker].lock()
    }

    /// Lists the unfinished workers with their step numbers.
    pub(crate) fn busy(&self) -> Vec<String> {
        let at = |worker| (worker, *self.position(worker));
        let busy = (0..self.workers.len()).map(at).filter(|(_, at)| !at.is_done);
        busy.map(|(worker, at)| {
            format!("worker {worker} of {} at step {}", self.incarnation().name, at.begun)
        })
        .collect()
    }

    /// Returns the newest incarnation.
    pub(crate) fn incarnation(&self) -> Arc<Incarnation> {
        Arc::clone(&self.incarnation.lock())
    }

    /// Starts a new incarnation.
    pub(crate) fn restart(&self, simulation: &Arc<Simulation>) {
        let number = self.incarnations.fetch_add(1, Ordering::Relaxed) + 1;
        let incarnation = Incarnation::begin(simulation, self.number, number);
        *self.incarnation.lock() = incarnation;
    }
}

impl Incarnation {
    fn begin(simulation: &Arc<Simulation>, process: usize, incarnation: u64) -> Arc<Self> {
        let rng =
            SeededRng::for_purpose(simulation.plan.seed, (process as u64 + 1) << 32 | incarnation << 8 | 3);
        let pause_control = PauseControl::new(rng.clone(), simulation.plan.settings.shuffle);
        let name: Arc<str> =
            if incarnation == 0 { format!("p{process}") } else { format!("p{process}.{incarnation}") }.into();
        let backend = simulation.service.backend().poll_hook(pause_control.poll_hook());
        let recorder = simulation.recorder.process(&name);

        let incarnation = Arc::new(Self {
            name,
            pause_control,
            backend,
            recorder,
            rng,
            dead: AtomicBool::new(false),
            running_since: Mutex::new(simulation.clock.now()),
            connected: watch::Sender::new(None),
            shutdowns: AtomicUsize::new(0),
        });
        incarnation.connect(simulation);
        incarnation
    }

    /// Creates a new coordinator.
    pub(crate) fn connect(&self, simulation: &Arc<Simulation>) {
        let settings = &simulation.plan.settings;
        let watched = SessionRecorder {
            process: Arc::clone(&self.name),
            log: Arc::clone(&simulation.log),
            exclusion: Arc::clone(&simulation.exclusion),
            outages: Arc::clone(&simulation.outages),
            recorder: self.recorder.clone(),
        };

        let holder = HolderInfo::new("simulated", 1).with_purpose(self.name.to_string());
        let coordinator = Coordinator::builder(HookedBackend::new(self.backend.clone(), watched))
            .ttl(Duration::from_millis(settings.ttl))
            .request_timeout(Duration::from_millis(settings.request_timeout))
            .connect_timeout(Duration::from_millis(settings.request_timeout))
            .holder(holder)
            .runtime(Handle::current())
            .poll_hook(self.pause_control.poll_hook())
            .random_source(self.rng.random_source())
            .connect_lazy()
            .expect("the options are valid");

        let (turns, time, linger) = settings.cohort;
        let cohort = CohortConfig::new()
            .max_turns(turns)
            .max_time(Duration::from_millis(time))
            .linger(Duration::from_millis(linger));
        let cohorts = MUTEXES.map(|name| coordinator.mutex(name).cohort(cohort));
        self.connected.send_replace(Some(Connected { coordinator, cohorts }));
    }

    /// Heals a network partition. Lost notifications stay lost.
    pub(crate) fn heal(&self, simulation: &Simulation) {
        self.backend.heal();
        if simulation.without_notifications.lock().contains(&self.name) {
            self.backend.drop_notifications();
        }
    }

    /// Removes and returns the coordinator.
    pub(crate) fn disconnect(&self) -> Option<Coordinator> {
        self.connected.send_replace(None).map(|connected| connected.coordinator)
    }

    /// Returns the current coordinator, if any.
    pub(crate) fn peek(&self) -> Option<Coordinator> {
        self.connected.borrow().as_ref().map(|connected| connected.coordinator.clone())
    }

    /// Waits for a coordinator and its cohorts.
    pub(crate) async fn connected(&self) -> Connected {
        let mut connections = self.connected.subscribe();
        let connected = connections.wait_for(Option::is_some).await.expect("the sender is here");
        connected.clone().expect("waited for Some")
    }

    /// Marks the incarnation as dead and pauses it. It may be resumed after its replacement.
    pub(crate) fn die(&self) {
        self.dead.store(true, Ordering::Relaxed);
        self.pause_control.pause();
    }

    pub(crate) fn is_dead(&self) -> bool {
        self.dead.load(Ordering::Relaxed)
    }

    /// Returns the running time since the last pause.
    pub(crate) fn running_for(&self, now: Timestamp) -> Duration {
        if !self.pause_control.is_running() {
            return Duration::ZERO;
        }
        now.saturating_since(*self.running_since.lock())
    }

    /// Records the end of a pause.
    pub(crate) fn resumed(&self, now: Timestamp) {
        *self.running_since.lock() = now;
    }
}

/// Backend hooks that record the liveness of a process's sessions.
#[derive(Clone)]
struct SessionRecorder {
    process: Arc<str>,
    log: Arc<Log>,
    exclusion: Arc<ExclusionChecker>,
    outages: Arc<Outages>,
    recorder: Recorder,
}

#[async_trait]
impl BackendHooks for SessionRecorder {
    async fn on_session_opened(&self, session: &Arc<dyn Session>) -> Result<(), BackendError> {
        let id = session.id();
        let cell = Arc::clone(session.liveness());
        self.log.record(format_args!("{} has session {id}", self.process));
        self.log.count("sessions");
        self.exclusion.session(&id, &cell);
        self.outages.opened(&id, &self.process, &cell);
        tokio::spawn(self.recorder.clone().record_session(id, cell));
        Ok(())
    }
}
