//! The shared state of a run, and the injection of call faults.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use leasehold_core::sync::Mutex;
use leasehold_core::{Clock, FencingToken, KeyPath, Kind, LockBackend, Namespace};
use leasehold_history::{EventKind, Recorder};
use leasehold_memory::{EntryEvent, EntryEventKind, Fault, MemoryService, Operation, RemovalReason};
use tokio::sync::watch;

use crate::calls::{self, CallFault};
use crate::hold_ends::HoldEnds;
use crate::log::Log;
use crate::mutual_exclusion::ExclusionChecker;
use crate::plan::Plan;
use crate::resource::Resource;

/// The names of the mutexes.
pub(crate) const MUTEXES: [&str; 2] = ["m0", "m1"];

/// The state shared by the workers of all processes.
pub(crate) struct Simulation {
    pub(crate) plan: Arc<Plan>,
    pub(crate) service: MemoryService,
    pub(crate) clock: Clock,
    pub(crate) log: Arc<Log>,
    pub(crate) recorder: Recorder,
    pub(crate) exclusion: Arc<ExclusionChecker>,
    pub(crate) hold_ends: Arc<HoldEnds>,
    resources: BTreeMap<String, Arc<Resource>>,
    pub(crate) calls: Arc<CallFaultInjector>,
    /// Incremented whenever a worker makes progress.
    pub(crate) progress: watch::Sender<u64>,
    values: AtomicU64,
    pub(crate) data_lost: AtomicBool,
    pub(crate) tallies: Mutex<Tallies>,
}

/// The confirmed and the possible effects on counters, latches and onces.
#[derive(Debug, Default)]
pub(crate) struct Tallies {
    pub(crate) added: i64,
    pub(crate) perhaps_added: i64,
    /// The count-downs that may have taken effect.
    pub(crate) counted_down: u64,
    /// The recorded result of each completed occurrence.
    pub(crate) completed: BTreeMap<u64, Vec<u8>>,
    pub(crate) completed_here: BTreeMap<u64, usize>,
}

impl Simulation {
    pub(crate) fn new(plan: Arc<Plan>, keep_lines: bool) -> Arc<Self> {
        let service = MemoryService::with_tokio_time();
        let clock = service.backend().clock();
        let log = Arc::new(Log::new(clock.clone(), keep_lines));
        let recorder = Recorder::in_memory("world", clock.clone());
        let ttl = Duration::from_millis(plan.settings.ttl);
        let exclusion = Arc::new(ExclusionChecker::new(clock.clone(), plan.breaks_locks(), ttl));
        let hold_ends = HoldEnds::new(Arc::clone(&log));
        let calls = Arc::new(CallFaultInjector::new(&plan, &log));
        let fenced = plan.settings.fenced;
        let resources =
            queues().into_iter().map(|path| (path.to_string(), Arc::new(Resource::new(fenced)))).collect();
        service.on_call({
            let (calls, exclusion) = (Arc::clone(&calls), Arc::clone(&exclusion));
            move |call| {
                if let (Operation::Renew, Some(session)) = (call.operation, &call.session) {
                    exclusion.renews(session);
                }
                calls.decide(call)
            }
        });
        service.on_change({
            let (log, exclusion, tap) =
                (Arc::clone(&log), Arc::clone(&exclusion), recorder.process("service"));
            let (calls, hold_ends) = (Arc::clone(&calls), Arc::clone(&hold_ends));
            move |change| {
                hold_ends.record_ended();
                calls.applied(change);
                log.record(format_args!("{} {} {:?}", change.path, change.attempt, change.kind));
                exclusion.changed(change, &log);
                tap.record(as_event(change));
            }
        });
        Arc::new(Self {
            plan,
            service,
            clock,
            log,
            recorder,
            exclusion,
            hold_ends,
            resources,
            calls,
            progress: watch::Sender::new(0),
            values: AtomicU64::new(0),
            data_lost: AtomicBool::new(false),
            tallies: Mutex::default(),
        })
    }

    /// Returns a value not written before.
    pub(crate) fn value(&self) -> u64 {
        self.values.fetch_add(1, Ordering::Relaxed) + 1
    }

    pub(crate) fn resource(&self, path: &str) -> Arc<Resource> {
        Arc::clone(&self.resources[path])
    }

    pub(crate) fn resources(&self) -> &BTreeMap<String, Arc<Resource>> {
        &self.resources
    }

    pub(crate) fn tallies(&self) -> std::sync::MutexGuard<'_, Tallies> {
        self.tallies.lock()
    }

    /// Writes a resource and returns the new version. As on a network, the request is delayed and
    /// cannot be cancelled.
    pub(crate) async fn write(
        self: &Arc<Self>,
        path: &str,
        token: FencingToken,
        (based_on, value): (u64, u64),
        takes: Duration,
    ) -> Result<u64, leasehold_core::fencing::StaleToken> {
        let (simulation, path) = (Arc::clone(self), path.to_owned());
        let letter = tokio::spawn(async move {
            tokio::time::sleep(takes).await;
            let overwritten = simulation.resource(&path).write(token, value)?;
            if overwritten != based_on {
                simulation.log.record_violation(
                    "S1",
                    format_args!("{path}: {token} wrote over version {overwritten}, having read {based_on}"),
                );
            }
            Ok(overwritten + 1)
        });
        letter.await.expect("the resource does not panic")
    }
}

/// Returns the path of a recipe's queue.
pub(crate) fn path(kind: Kind, name: &str) -> KeyPath {
    KeyPath::new(&Namespace::default(), kind, name).expect("a sound name")
}

/// Returns the queues used by locks and disturbances.
pub(crate) fn queues() -> [KeyPath; 8] {
    [
        path(Kind::Lock, MUTEXES[0]),
        path(Kind::Lock, MUTEXES[1]),
        path(Kind::RwLock, "rw"),
        path(Kind::Semaphore, "s"),
        path(Kind::Election, "e"),
        path(Kind::Group, "g"),
        path(Kind::DoubleBarrier, "d"),
        path(Kind::OnceRun, "o"),
    ]
}

fn as_event(change: &EntryEvent) -> EventKind {
    let (lock, entry) = (change.path.to_string(), change.attempt.to_string());
    match change.kind {
        EntryEventKind::Created { order, mode, .. } => {
            EventKind::EntryCreated { lock, entry, order, position: order, mode }
        }
        EntryEventKind::ModeChanged(mode) => EventKind::EntryChanged { lock, entry, mode },
        EntryEventKind::Removed(why) => EventKind::EntryRemoved {
            lock,
            entry,
            why: match why {
                RemovalReason::Withdrawn => leasehold_history::RemovalCause::Withdrawn,
                RemovalReason::SessionEnded => leasehold_history::RemovalCause::Expired,
                _ => leasehold_history::RemovalCause::Forced,
            },
        },
        _ => unreachable!("there are no other changes"),
    }
}

/// The source of each call's fault.
pub(crate) struct CallFaultInjector {
    plan: Arc<Plan>,
    log: Arc<Log>,
    healed: AtomicBool,
    state: Mutex<InjectorState>,
}

#[derive(Default)]
struct InjectorState {
    /// Sessions that get a refusal at their next read.
    compacted: BTreeSet<String>,
    /// Attempts with a lost `enqueue` reply.
    unanswered: BTreeSet<String>,
    /// The numbers of the calls with a fault.
    faulty: BTreeSet<u64>,
}

impl CallFaultInjector {
    fn new(plan: &Arc<Plan>, log: &Arc<Log>) -> Self {
        let (plan, log) = (Arc::clone(plan), Arc::clone(log));
        Self { plan, log, healed: AtomicBool::new(false), state: Mutex::default() }
    }

    /// Stops injecting faults.
    pub(crate) fn heal(&self) {
        self.healed.store(true, Ordering::Relaxed);
    }

    pub(crate) fn faulty(&self) -> BTreeSet<u64> {
        self.state.lock().faulty.clone()
    }

    /// Counts entries that were created despite a lost reply.
    fn applied(&self, change: &EntryEvent) {
        let mut state = self.state.lock();
        if matches!(change.kind, EntryEventKind::Created { .. })
            && state.unanswered.remove(&change.attempt.to_string())
        {
            self.log.count("created_unanswered");
        }
    }

    fn decide(&self, call: &leasehold_memory::Call) -> Fault {
        let fault = self.fault(call);
        self.log.record(format_args!(
            "call {} {} session {} {} {}{}",
            call.nth,
            call.operation,
            call.session.as_deref().unwrap_or("-"),
            call.path.as_ref().map_or("-", KeyPath::as_str),
            call.attempt.map(|attempt| attempt.to_string()).unwrap_or_default(),
            fault.map(|(kind, fault)| format!(" {} {fault:?}", kind.name())).unwrap_or_default(),
        ));
        self.log.count("calls");
        fault.map_or(Fault::None, |(_, fault)| fault)
    }

    fn fault(&self, call: &leasehold_memory::Call) -> Option<(CallFault, Fault)> {
        if self.healed.load(Ordering::Relaxed) {
            return None;
        }
        let mut state = self.state.lock();
        if call.operation == Operation::Contenders
            && call.session.as_ref().is_some_and(|session| state.compacted.remove(session))
        {
            self.log.count("compacted_look");
            return Some((CallFault::Compacted, Fault::Refuse));
        }
        let plan = &self.plan;
        let (kind, fault) = calls::draw(&plan.calls, &plan.settings, plan.seed, call.nth, call.operation)?;
        state.faulty.insert(call.nth);
        if let (CallFault::Compacted, Some(session)) = (kind, &call.session) {
            state.compacted.insert(session.clone());
        }
        if let (CallFault::ReplyLost, Operation::Enqueue, Some(attempt)) =
            (kind, call.operation, &call.attempt)
        {
            state.unanswered.insert(attempt.to_string());
        }
        self.log.fault(kind.name());
        Some((kind, fault))
    }
}
