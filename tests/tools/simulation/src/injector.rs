//! The injection of call faults.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use leasehold_core::backend::sync::Mutex;
use leasehold_core::backend::{Clock, KeyPath};
use leasehold_memory::{Call, EntryEvent, EntryEventKind, Fault, Operation};
use leasehold_testkit::SeededRng;

use crate::calls::{self, CallFault};
use crate::log::Log;
use crate::outages::Outages;
use crate::plan::Plan;
use crate::restore::Restores;

/// The source of each call's fault.
pub(crate) struct CallFaultInjector {
    plan: Arc<Plan>,
    log: Arc<Log>,
    clock: Clock,
    outages: Arc<Outages>,
    restores: Arc<Mutex<Restores>>,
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
    pub(crate) fn new(
        plan: &Arc<Plan>,
        log: &Arc<Log>,
        clock: &Clock,
        outages: &Arc<Outages>,
        restores: &Arc<Mutex<Restores>>,
    ) -> Self {
        let plan = Arc::clone(plan);
        let log = Arc::clone(log);
        let clock = clock.clone();
        let outages = Arc::clone(outages);
        let restores = Arc::clone(restores);
        Self { plan, log, clock, outages, restores, healed: AtomicBool::new(false), state: Mutex::default() }
    }

    /// Stops injecting faults.
    pub(crate) fn heal(&self) {
        self.healed.store(true, Ordering::Relaxed);
    }

    pub(crate) fn faulty(&self) -> BTreeSet<u64> {
        self.state.lock().faulty.clone()
    }

    /// Counts entries that were created despite a lost reply.
    pub(crate) fn applied(&self, change: &EntryEvent) {
        let mut state = self.state.lock();
        if matches!(change.kind, EntryEventKind::Created { .. })
            && state.unanswered.remove(&change.attempt.to_string())
        {
            self.log.count("created_unanswered");
        }
    }

    /// Returns the fault of a call.
    pub(crate) fn decide(&self, call: &Call) -> Fault {
        let fault = self.late_reply(call).or_else(|| self.fault(call));
        if let Some((_, fault)) = fault {
            self.record_outage(call, fault);
        }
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

    /// Delays the reply beyond a pending restore, if the request timeout allows this.
    fn late_reply(&self, call: &Call) -> Option<(CallFault, Fault)> {
        let kind = CallFault::ReplyLate;
        let restore_in = self.restores.lock().late_replies_until?.saturating_since(self.clock.now());
        let rng = SeededRng::for_purpose(self.plan.seed, call.nth << 8 | 9);
        let timeout = self.plan.settings.request_timeout;
        let delay = restore_in + Duration::from_millis(rng.between(1, timeout / 2));
        // The other requests go on, so there is something to forget.
        if !kind.concerns(call.operation) || delay >= Duration::from_millis(timeout) || rng.chance(500) {
            return None;
        }
        self.log.fault("reply_of_former_server");
        Some((kind, Fault::StrayReply(delay)))
    }

    /// Records the time until the caller of a faulty request has its result.
    fn record_outage(&self, call: &Call, fault: Fault) {
        let is_request = CallFault::Error.concerns(call.operation);
        let process = session_of(call).and_then(|session| self.outages.process_of(session));
        let Some(process) = process.filter(|_| is_request) else { return };
        let delay = match fault {
            Fault::Delay(time) | Fault::DelayReply(time) | Fault::StrayReply(time) => time,
            _ => Duration::ZERO,
        };
        self.outages
            .of_process(&process, delay.min(Duration::from_millis(self.plan.settings.request_timeout)));
    }

    fn fault(&self, call: &Call) -> Option<(CallFault, Fault)> {
        if self.healed.load(Ordering::Relaxed) {
            return None;
        }

        let mut state = self.state.lock();
        if call.operation == Operation::View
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

/// Returns the number of the calling session.
pub(crate) fn session_of(call: &Call) -> Option<u64> {
    call.session.as_deref()?.parse().ok()
}
