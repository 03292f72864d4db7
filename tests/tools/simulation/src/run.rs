//! Runs a plan.
//!
//! # Implementation
//!
//! The runtime has a single thread, paused time and a seeded generator. The seed determines the
//! order of tasks, `select!` branches and channel waiters, and all choices of the simulation.
//! Nothing depends on a real clock or the operating system.
//!
//! A run has three phases:
//!
//! 1. Faults are injected until the horizon.
//! 2. All faults are healed, except for dropped notifications, and the workers finish. The time
//!    between steps of progress is bounded (L2).
//! 3. The coordinators shut down, and nothing may remain (L1).

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::hash::Hasher;
use std::panic::PanicHookInfo;
use std::sync::{Arc, Once};
use std::time::Duration;

use leasehold_history::{Event, EventKind};
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use crate::log::{Counts, Violation};
use crate::nemesis::begin;
use crate::plan::Plan;
use crate::process::Process;
use crate::simulation::{Simulation, queues};
use crate::step::Step;
use crate::system_fault::SystemFault;
use crate::worker::{Actor, start_workers};
use crate::{convergence, verdict};

/// The result of a run.
#[derive(Debug)]
pub struct Outcome {
    /// The hash of the log.
    pub hash: u64,
    /// The log, if requested.
    pub lines: Vec<String>,
    /// Event counters.
    pub counts: Counts,
    /// Counters of injected faults.
    pub faults: Counts,
    /// The broken promises.
    pub violations: Vec<Violation>,
    /// The events of the processes and the service.
    pub history: Vec<Event>,
    /// The numbers of the calls with a fault.
    pub faulty_calls: BTreeSet<u64>,
}

/// Runs a plan to completion.
///
/// # Panics
/// If built without `--cfg tokio_unstable`, because runs would not be deterministic.
pub fn run(plan: &Plan, keep_lines: bool) -> Outcome {
    record_panics();
    let runtime = runtime(plan.seed);
    let plan = Arc::new(plan.clone());
    let simulation = runtime.block_on(async {
        let simulation = Simulation::new(plan, keep_lines);
        let processes = start(&simulation);
        let convergence = tokio::spawn(convergence::check(Arc::clone(&simulation)));
        play(&simulation, &processes).await;
        finish(&simulation, &processes, convergence).await;
        simulation
    });

    // Drops the suspended tasks of dead processes.
    drop(runtime);
    for panic in PANICS.take() {
        simulation.log.record_violation("E1", format_args!("panicked: {panic}"));
    }

    let logged = simulation.log.take();
    let history = simulation.recorder.events();
    let verdict = verdict::judge(&simulation, &history);
    let mut violations = logged.violations;
    let mut counts = logged.counts;
    violations.extend(verdict.violations);
    counts.extend(verdict.counts);
    counts.extend(Some(("stale_look", simulation.service.stale_reads())).filter(|(_, looks)| *looks > 0));

    Outcome {
        hash: logged.hash.finish(),
        lines: logged.lines.unwrap_or_default(),
        counts,
        faults: logged.faults,
        violations,
        history,
        faulty_calls: simulation.calls.faulty(),
    }
}

/// `true` if a seed fully determines a run in this build.
pub const DETERMINISTIC: bool = cfg!(tokio_unstable);

pub(crate) fn runtime(seed: u64) -> Runtime {
    if !DETERMINISTIC {
        panic!("built without --cfg tokio_unstable, which ci/simulation.sh sets: tokio cannot be seeded");
    }
    simulation_runtime(seed)
}

/// Returns a runtime on paused time, which is seeded only if the build is [`DETERMINISTIC`].
pub(crate) fn simulation_runtime(seed: u64) -> Runtime {
    let mut builder = Builder::new_current_thread();
    builder.enable_time().start_paused(true);
    #[cfg(tokio_unstable)]
    builder.rng_seed(tokio::runtime::RngSeed::from_bytes(&seed.to_be_bytes()));
    let _ = seed;
    builder.build().expect("a runtime")
}

thread_local! {
    static PANICS: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

/// Records panics of simulated tasks, which the runtime would catch.
fn record_panics() {
    static INSTALL_HOOK: Once = Once::new();
    INSTALL_HOOK.call_once(|| {
        let before = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info: &PanicHookInfo<'_>| {
            PANICS.with_borrow_mut(|panics| panics.push(info.to_string()));
            before(info);
        }));
    });
}

fn start(simulation: &Arc<Simulation>) -> Vec<Arc<Process>> {
    let of = |process| simulation.plan.workers.iter().filter(move |worker| worker.process == process).count();
    let processes: Vec<_> = (0..simulation.plan.settings.processes)
        .map(|number| Arc::new(Process::new(simulation, number, of(number))))
        .collect();
    processes.iter().for_each(|process| start_workers(simulation, process));
    // Make the service check its clock even while all processes are paused.
    let service = simulation.service.clone();
    tokio::spawn(async move {
        loop {
            sleep(Duration::from_millis(250)).await;
            service.sessions();
        }
    });
    processes
}

async fn play(simulation: &Arc<Simulation>, processes: &[Arc<Process>]) {
    let kind = "unruly".to_owned();
    let target = "all".to_owned();
    simulation.recorder.record(EventKind::Fault { id: 0, kind, target, lasting: true });
    let mut now = 0;
    for scheduled in &simulation.plan.scheduled_faults {
        sleep(Duration::from_millis(scheduled.at - now)).await;
        now = scheduled.at;
        simulation.log.record(format_args!("{:?}", scheduled.fault));
        simulation.log.fault(scheduled.fault.name());
        begin(simulation, processes, scheduled.fault);
    }
    sleep(Duration::from_millis(simulation.plan.settings.horizon.saturating_sub(now))).await;
}

/// Returns the longest allowed time without progress. The bound covers a dead process's TTL with
/// leader extensions, a hold, and request timeouts.
fn bound(simulation: &Simulation) -> Duration {
    let settings = &simulation.plan.settings;
    let longest_step =
        simulation.plan.workers.iter().flat_map(|worker| &worker.steps).map(Step::longest).max();
    Duration::from_millis(longest_step.unwrap_or(0) + settings.ttl * 8 + settings.request_timeout * 4 + 5000)
}

async fn finish(simulation: &Arc<Simulation>, processes: &[Arc<Process>], convergence: JoinHandle<()>) {
    simulation.log.record(format_args!("all is healed"));
    simulation.calls.heal();

    let busy = || processes.iter().flat_map(|process| process.busy()).collect::<Vec<_>>();
    let mut progress = simulation.progress.subscribe();
    while !busy().is_empty() {
        progress.mark_unchanged();
        if timeout(bound(simulation), progress.changed()).await.is_err() && !busy().is_empty() {
            simulation.log.record_violation(
                "L2",
                format_args!("no worker made progress for {:?}: {:?}", bound(simulation), busy()),
            );
            return;
        }
    }

    // The remaining pauses and network partitions clear on their own.
    sleep(bound(simulation)).await;
    simulation.recorder.record(EventKind::Healed { id: 0 });
    // This saves time, as there are no holders or waiters left.
    convergence.abort();

    // An entry left now would last as long as its session.
    for path in &queues() {
        let left: Vec<_> = simulation.service.entries(path).iter().map(|entry| entry.attempt).collect();
        if !left.is_empty() {
            simulation
                .log
                .record_violation("L1", format_args!("{path}: {left:?} are left without a contender"));
        }
    }

    if let Some(coordinator) = processes.first().and_then(|process| process.incarnation().peek()) {
        Actor::check_counter(simulation, &coordinator).await;
    }

    for process in processes {
        let incarnation = process.incarnation();
        let Some(coordinator) = incarnation.disconnect() else {
            simulation.log.record_violation(
                "L2",
                format_args!("{} does not come back from its shutdown", incarnation.name),
            );
            continue;
        };
        if let Err(error) = coordinator.shutdown(Duration::from_secs(10)).await {
            simulation.log.record_violation("L1", format_args!("{}: {error}", incarnation.name));
        }
    }

    sleep(bound(simulation)).await;
    check_quiescence(simulation);
}

fn check_quiescence(simulation: &Simulation) {
    // A dead process's watches are never cancelled.
    let no_crash =
        !verdict::has_scheduled_fault(&simulation.plan, |what| matches!(what, SystemFault::Crash { .. }));
    if no_crash && !simulation.service.is_empty() {
        simulation.log.record_violation("L1", format_args!("a session, an entry or a watch is left"));
    }

    let mut left = simulation.service.keys("");
    let registers: BTreeSet<_> =
        simulation.service.registers().into_iter().map(|(path, _)| path.to_string()).collect();
    left.retain(|key| !registers.contains(key));
    left.extend(simulation.service.sessions().into_iter().map(|session| format!("session {session}")));
    if !left.is_empty() {
        simulation.log.record_violation("L1", format_args!("left: {left:?}"));
    }
    simulation.recorder.record(EventKind::Quiescent { left });

    for (path, resource) in simulation.resources() {
        let content = resource.content();
        let resource = path.clone();
        let version = content.version;
        let value = content.value;
        simulation.recorder.record(EventKind::Verdict { resource, version, value });
    }
}
