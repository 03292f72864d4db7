//! The plan of a run: drawn from a seed, and minimised after a failure.

use std::collections::BTreeSet;
use std::fmt;

use leasehold_testkit::SeededRng;

use crate::calls::CallFault;
use crate::step::Step;
use crate::system_fault::{ScheduledFault, SystemFault};

/// Times of a plan are in milliseconds.
pub(crate) type Millis = u64;

/// The whole script of one run.
#[derive(Debug, Clone)]
pub struct Plan {
    /// The seed of all remaining random choices.
    pub(crate) seed: u64,
    pub(crate) settings: Settings,
    pub(crate) workers: Vec<WorkerPlan>,
    /// Faults of processes and of the service.
    pub(crate) scheduled_faults: Vec<ScheduledFault>,
    pub(crate) calls: CallFaults,
}

/// The settings shared by all processes of a run.
#[derive(Debug, Clone)]
pub(crate) struct Settings {
    /// The number of concurrent processes.
    pub(crate) processes: usize,
    /// The TTL of their sessions.
    pub(crate) ttl: Millis,
    pub(crate) request_timeout: Millis,
    /// The duration of the fault phase.
    pub(crate) horizon: Millis,
    /// A cohort's `max_turns`, `max_time` and `linger`.
    pub(crate) cohort: (u32, Millis, Millis),
    /// The number of polls per 1,000 that are deferred.
    pub(crate) shuffle: u64,
    /// `true` if resources check tokens. The simulation's own tests disable this to cause
    /// violations.
    pub(crate) fenced: bool,
}

/// A sequence of steps in one process.
#[derive(Debug, Clone)]
pub(crate) struct WorkerPlan {
    /// The number of the process.
    pub(crate) process: usize,
    pub(crate) steps: Vec<Step>,
}

/// The faults of backend calls.
#[derive(Debug, Clone)]
pub(crate) struct CallFaults {
    /// The enabled faults, each with its frequency per 10,000 calls.
    pub(crate) kinds: Vec<(CallFault, u64)>,
    /// If set, only the calls with these numbers get their faults.
    pub(crate) only: Option<BTreeSet<u64>>,
}

impl Plan {
    /// Draws the plan of a seed.
    pub fn from_seed(seed: u64) -> Self {
        let rng = SeededRng::for_purpose(seed, 1);
        let processes = usize::try_from(rng.between(2, 5)).expect("small");
        let ttl = rng.pick(&[500, 1000, 2000, 5000]);
        let settings = Settings {
            processes,
            ttl,
            request_timeout: rng.pick(&[ttl / 4, ttl / 2, ttl]),
            horizon: rng.between(3, 12) * 1000,
            cohort: (rng.pick(&[2, 5, 100]), rng.pick(&[5, 100, ttl]), rng.pick(&[0, 10, ttl])),
            shuffle: rng.pick(&[0, 20, 100, 300]),
            fenced: true,
        };
        let workers = draw_workers(&rng, &settings);
        let scheduled = draw_scheduled_faults(&rng, &settings);
        let calls = draw_calls(&rng);
        Self { seed, settings, workers, scheduled_faults: scheduled, calls }
    }

    /// Disables the resources' token checks. A paused holder can then corrupt a resource, which the
    /// simulation must detect.
    #[must_use]
    pub fn without_fences(mut self) -> Self {
        self.settings.fenced = false;
        self
    }

    /// Enables the resources' token checks.
    #[must_use]
    pub fn with_fences(mut self) -> Self {
        self.settings.fenced = true;
        self
    }

    /// Returns `true` if a worker releases locks by force, possibly within its own process.
    pub(crate) fn breaks_locks(&self) -> bool {
        let breaks = |step: &Step| matches!(step, Step::Admin { force: true, .. });
        self.workers.iter().flat_map(|worker| &worker.steps).any(breaks)
    }

    /// Returns `true` if an incarnation, given by its name, may keep a granted entry of a mutex
    /// without a guard.
    pub(crate) fn is_holding_without_guard(&self, incarnation: &str) -> bool {
        let process = incarnation.split('.').next().and_then(|name| name[1..].parse().ok());
        let workers = self.workers.iter().filter(|worker| Some(worker.process) == process);
        workers
            .flat_map(|worker| &worker.steps)
            .any(|step| matches!(step, Step::Multi { .. } | Step::Cohort { .. }))
    }

    /// Returns the maximum numbers of steps, system faults and faulty calls.
    pub fn size(&self) -> [usize; 3] {
        let steps = self.workers.iter().map(|worker| worker.steps.len()).sum();
        let calls = self.calls.only.as_ref().map_or(usize::MAX, BTreeSet::len);
        [steps, self.scheduled_faults.len(), if self.calls.kinds.is_empty() { 0 } else { calls }]
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "seed {}, {:?}", self.seed, self.settings)?;
        for (number, worker) in self.workers.iter().enumerate() {
            writeln!(f, "worker {number} in p{}:", worker.process)?;
            for step in &worker.steps {
                writeln!(f, "    {step:?}")?;
            }
        }
        for scheduled in &self.scheduled_faults {
            writeln!(f, "{:>6} ms {:?}", scheduled.at, scheduled.fault)?;
        }
        match &self.calls.only {
            Some(only) => writeln!(f, "faults of the calls {only:?}, of {:?}", self.calls.kinds),
            None => writeln!(f, "faults in ten thousand calls: {:?}", self.calls.kinds),
        }
    }
}

/// Draws workers that share a few recipes, so they often contend.
fn draw_workers(rng: &SeededRng, settings: &Settings) -> Vec<WorkerPlan> {
    let kinds: Vec<u64> = (0..rng.between(1, 3)).map(|_| rng.below(Step::KINDS)).collect();
    let mut workers = Vec::new();
    for process in 0..settings.processes {
        for _ in 0..rng.between(1, 3) {
            let steps = (0..rng.between(2, 8)).map(|_| Step::draw(rng, rng.pick(&kinds), settings)).collect();
            workers.push(WorkerPlan { process, steps });
        }
    }
    workers
}

fn draw_scheduled_faults(rng: &SeededRng, settings: &Settings) -> Vec<ScheduledFault> {
    let kinds: Vec<u64> = (0..rng.between(0, 4)).map(|_| rng.below(SystemFault::KINDS)).collect();
    if kinds.is_empty() {
        return Vec::new();
    }
    let mut scheduled: Vec<_> = (0..rng.between(1, 10))
        .map(|_| {
            let at = rng.below(settings.horizon);
            let fault = SystemFault::draw(rng, rng.pick(&kinds), settings);
            // Most waits on registers are over soon after the start.
            let is_early = matches!(fault, SystemFault::DropNotifications { .. }) && rng.chance(300);
            ScheduledFault { at: if is_early { 0 } else { at }, fault }
        })
        .collect();
    scheduled.sort_by_key(|scheduled| scheduled.at);
    scheduled
}

fn draw_calls(rng: &SeededRng) -> CallFaults {
    let mut kinds = Vec::new();
    for fault in CallFault::ALL {
        if rng.chance(350) {
            kinds.push((fault, rng.pick(&[20, 100, 500, 2000])));
        }
    }
    CallFaults { kinds, only: None }
}
