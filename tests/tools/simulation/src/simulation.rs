//! The shared state of a run.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use leasehold_core::FencingToken;
use leasehold_core::backend::sync::Mutex;
use leasehold_core::backend::{Clock, KeyKind, KeyPath, LockBackend};
use leasehold_core::config::Namespace;
use leasehold_history::{EventKind, Recorder};
use leasehold_memory::{EntryEvent, EntryEventKind, MemoryService, Operation, RemovalReason};
use tokio::sync::watch;

use crate::convergence::ConvergenceChecker;
use crate::hold_ends::HoldEnds;
use crate::injector::{CallFaultInjector, session_of};
use crate::ledger::Ledger;
use crate::log::Log;
use crate::mutual_exclusion::ExclusionChecker;
use crate::outages::Outages;
use crate::plan::Plan;
use crate::resource::Resource;
use crate::restore::Restores;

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
    pub(crate) convergence: Arc<ConvergenceChecker>,
    pub(crate) hold_ends: Arc<HoldEnds>,
    pub(crate) ledger: Arc<Ledger>,
    pub(crate) outages: Arc<Outages>,
    pub(crate) restores: Arc<Mutex<Restores>>,
    /// The incarnations that get no notifications.
    pub(crate) without_notifications: Mutex<BTreeSet<Arc<str>>>,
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
    /// The sums of the counter's deleted numbers.
    pub(crate) taken: i64,
    pub(crate) perhaps_taken: i64,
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
        let convergence = Arc::<ConvergenceChecker>::default();
        let ledger = Arc::<Ledger>::default();
        let outages = Arc::new(Outages::new(clock.clone()));
        let restores = Arc::default();
        let calls = Arc::new(CallFaultInjector::new(&plan, &log, &clock, &outages, &restores));

        let fenced = plan.settings.fenced;
        let resources =
            queues().into_iter().map(|path| (path.to_string(), Arc::new(Resource::new(fenced)))).collect();

        service.on_call({
            let calls = Arc::clone(&calls);
            let exclusion = Arc::clone(&exclusion);
            let convergence = Arc::clone(&convergence);
            let breaks = plan.breaks_locks();
            move |call| {
                if let Some(session) = session_of(call) {
                    convergence.called(call, session, breaks);
                }
                if let (Operation::Renew, Some(session)) = (call.operation, &call.session) {
                    exclusion.renews(session);
                }
                calls.decide(call)
            }
        });

        service.on_change({
            let log = Arc::clone(&log);
            let exclusion = Arc::clone(&exclusion);
            let tap = recorder.process("service");
            let calls = Arc::clone(&calls);
            let hold_ends = Arc::clone(&hold_ends);
            let convergence = Arc::clone(&convergence);
            let ledger = Arc::clone(&ledger);
            move |change| {
                hold_ends.record_ended();
                calls.applied(change);
                log.record(format_args!("{} {} {:?}", change.path, change.attempt, change.kind));
                convergence.changed(change);

                let mut change = change.clone();
                let is_in_history = ledger.record(&mut change, &log);
                exclusion.changed(&change, &log);
                if is_in_history {
                    tap.record(as_event(&change));
                }
            }
        });

        Arc::new(Self {
            plan,
            service,
            clock,
            log,
            recorder,
            exclusion,
            convergence,
            hold_ends,
            ledger,
            outages,
            restores,
            without_notifications: Mutex::default(),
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

    /// Returns `true` if the service has lost a write to the registers of this recipe.
    pub(crate) fn is_forgotten(&self, kind: KeyKind, name: &str) -> bool {
        self.data_lost.load(Ordering::Relaxed) || self.restores.lock().is_reverted(&path(kind, name))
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
        let simulation = Arc::clone(self);
        let path = path.to_owned();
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
pub(crate) fn path(kind: KeyKind, name: &str) -> KeyPath {
    KeyPath::new(&Namespace::default(), kind, name).expect("a sound name")
}

/// Returns `true` if `queue` belongs to a recipe of this kind.
pub(crate) fn is_of_kind(queue: &KeyPath, kind: KeyKind) -> bool {
    queue.as_str().starts_with(&KeyPath::prefix(&Namespace::default(), kind))
}

/// Returns the queues used by locks and system faults.
pub(crate) fn queues() -> [KeyPath; 8] {
    [
        path(KeyKind::Mutex, MUTEXES[0]),
        path(KeyKind::Mutex, MUTEXES[1]),
        path(KeyKind::RwLock, "rw"),
        path(KeyKind::Semaphore, "s"),
        path(KeyKind::Election, "e"),
        path(KeyKind::Group, "g"),
        path(KeyKind::DoubleBarrier, "d"),
        path(KeyKind::OnceRun, "o"),
    ]
}

fn as_event(change: &EntryEvent) -> EventKind {
    let lock = change.path.to_string();
    let entry = change.attempt.to_string();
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
