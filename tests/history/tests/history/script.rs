//! A compact notation for histories.

use std::collections::BTreeSet;
use std::time::Duration;

use leasehold_core::FencingToken;
use leasehold_core::backend::Mode;
use leasehold_history::{
    Call, Checker, Event, EventKind, History, OpId, Outcome, RemovalCause, ViolationKind,
};

pub(crate) const X: Mode = Mode::Exclusive;
pub(crate) const S: Mode = Mode::Shared;

/// One of three permits.
pub(crate) const P: Mode = Mode::Permits { count: 1, limit: 3, marked: false };

const MS: u64 = 1_000_000;

/// The grace period of all scripts.
pub(crate) const GRACE: Duration = Duration::from_millis(50);

/// The bound on progress of all scripts.
pub(crate) const PROGRESS: Duration = Duration::from_secs(5);

pub(crate) fn token(order: u64) -> FencingToken {
    FencingToken::new(0, order, 0)
}

/// An invoked operation.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PendingOp {
    pub(crate) process: &'static str,
    pub(crate) op: OpId,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Hold {
    pub(crate) process: &'static str,
    pub(crate) op: OpId,
    pub(crate) token: FencingToken,
    pub(crate) shared: bool,
}

/// A history builder with the lock `L`, the resource `R` and the register `V`. Each event advances
/// the time by a millisecond.
#[derive(Debug, Default)]
pub(crate) struct Script {
    pub(crate) events: Vec<Event>,
    now: u64,
    last: u64,
}

impl Script {
    pub(crate) fn wait(&mut self, ms: u64) -> &mut Self {
        self.now += ms * MS;
        self
    }

    /// Returns the time `ms` milliseconds from now.
    pub(crate) fn later(&self, ms: u64) -> u64 {
        self.now + ms * MS
    }

    pub(crate) fn record(&mut self, process: &str, what: EventKind) -> &mut Self {
        self.now += MS;
        self.events.push(Event { at: self.now, process: process.into(), kind: what });
        self
    }

    pub(crate) fn invoke(&mut self, process: &'static str, call: Call) -> PendingOp {
        self.last += 1;
        let op = self.last;
        self.record(process, EventKind::Invoke { op, call });
        PendingOp { process, op }
    }

    pub(crate) fn ok(&mut self, asked: PendingOp, outcome: Outcome) -> &mut Self {
        self.record(asked.process, EventKind::Ok { op: asked.op, outcome })
    }

    pub(crate) fn fail(&mut self, asked: PendingOp, error: &str) -> &mut Self {
        self.record(asked.process, EventKind::Fail { op: asked.op, error: error.into() })
    }

    pub(crate) fn info(&mut self, asked: PendingOp, error: &str) -> &mut Self {
        self.record(asked.process, EventKind::Info { op: asked.op, error: error.into() })
    }

    // Locks.

    pub(crate) fn invoke_acquire(&mut self, process: &'static str, mode: Mode) -> PendingOp {
        self.invoke(process, Call::Acquire { lock: "L".into(), mode, only_if_free: false })
    }

    pub(crate) fn invoke_try(&mut self, process: &'static str) -> PendingOp {
        self.invoke(process, Call::Acquire { lock: "L".into(), mode: X, only_if_free: true })
    }

    pub(crate) fn grant(&mut self, asked: PendingOp, order: u64) -> Hold {
        self.grant_in(asked, order, None)
    }

    pub(crate) fn grant_in(&mut self, asked: PendingOp, order: u64, session: Option<&str>) -> Hold {
        let session = session.map(str::to_owned);
        self.ok(asked, Outcome::Granted { token: token(order), session });
        Hold { process: asked.process, op: asked.op, token: token(order), shared: false }
    }

    /// Grants a later turn of a cohort under its existing entry.
    pub(crate) fn grant_turn(&mut self, asked: PendingOp, order: u64, turn: u32) -> Hold {
        let token = FencingToken::new(0, order, turn);
        self.ok(asked, Outcome::Granted { token, session: None });
        Hold { process: asked.process, op: asked.op, token, shared: false }
    }

    pub(crate) fn lock(&mut self, process: &'static str, order: u64) -> Hold {
        self.lock_as(process, X, order)
    }

    pub(crate) fn lock_as(&mut self, process: &'static str, mode: Mode, order: u64) -> Hold {
        let asked = self.invoke_acquire(process, mode);
        Hold { shared: mode == S, ..self.grant(asked, order) }
    }

    /// Acquires the lock in a session with a deadline `ms` milliseconds from now.
    pub(crate) fn lock_until(&mut self, process: &'static str, order: u64, ms: u64) -> Hold {
        self.live(process, ms);
        let asked = self.invoke_acquire(process, X);
        self.grant_in(asked, order, Some("s"))
    }

    pub(crate) fn live(&mut self, process: &str, ms: u64) -> &mut Self {
        let until = self.later(ms);
        self.record(process, EventKind::SessionLive { session: "s".into(), until })
    }

    pub(crate) fn session_lost(&mut self, process: &str) -> &mut Self {
        self.record(process, EventKind::SessionLost { session: "s".into(), reason: "SessionEnded".into() })
    }

    pub(crate) fn release(&mut self, hold: Hold) -> &mut Self {
        let asked = self.invoke(hold.process, Call::Release { hold: hold.op });
        self.ok(asked, Outcome::Done)
    }

    pub(crate) fn lost(&mut self, hold: Hold) -> &mut Self {
        self.record(hold.process, EventKind::Lost { hold: hold.op, reason: "DeadlinePassed".into() })
    }

    // The resource.

    pub(crate) fn invoke_read(&mut self, hold: Hold) -> PendingOp {
        let token = hold.token;
        let shared = hold.shared;
        self.invoke(hold.process, Call::Read { resource: "R".into(), token, shared })
    }

    pub(crate) fn read(&mut self, hold: Hold, version: u64, value: u64) -> &mut Self {
        let asked = self.invoke_read(hold);
        self.ok(asked, Outcome::Value { version, value })
    }

    pub(crate) fn invoke_write(&mut self, hold: Hold, based_on: u64, value: u64) -> PendingOp {
        let resource = "R".into();
        self.invoke(hold.process, Call::Write { resource, token: hold.token, based_on, value })
    }

    /// Records a write of `version` with the value `10 * version`.
    pub(crate) fn write(&mut self, hold: Hold, based_on: u64, version: u64) -> &mut Self {
        let asked = self.invoke_write(hold, based_on, 10 * version);
        self.ok(asked, Outcome::Written { version })
    }

    /// Records a write with a lost reply.
    pub(crate) fn write_lost(&mut self, hold: Hold, based_on: u64, value: u64) -> &mut Self {
        let asked = self.invoke_write(hold, based_on, value);
        self.info(asked, "Indeterminate")
    }

    pub(crate) fn stale_read(&mut self, hold: Hold) -> &mut Self {
        let asked = self.invoke_read(hold);
        self.fail(asked, "Stale")
    }

    pub(crate) fn verdict(&mut self, version: u64, value: u64) -> &mut Self {
        self.record("judge", EventKind::Verdict { resource: "R".into(), version, value })
    }

    // The event log.

    pub(crate) fn entry(&mut self, order: u64, mode: Mode) -> &mut Self {
        self.entry_at(order, order, mode)
    }

    pub(crate) fn entry_at(&mut self, order: u64, position: u64, mode: Mode) -> &mut Self {
        let lock = "L".into();
        let entry = order.to_string();
        self.record("tap", EventKind::EntryCreated { lock, entry, order, position, mode })
    }

    pub(crate) fn entry_removed(&mut self, order: u64, why: RemovalCause) -> &mut Self {
        self.record("tap", EventKind::EntryRemoved { lock: "L".into(), entry: order.to_string(), why })
    }

    // Faults.

    pub(crate) fn pause(&mut self, whom: &str) -> &mut Self {
        self.record("harness", EventKind::Paused { whom: whom.into() })
    }

    pub(crate) fn resume(&mut self, whom: &str) -> &mut Self {
        self.record("harness", EventKind::Resumed { whom: whom.into() })
    }

    pub(crate) fn kill(&mut self, whom: &str) -> &mut Self {
        self.record("harness", EventKind::Killed { whom: whom.into() })
    }

    pub(crate) fn fault(&mut self, id: u64) -> &mut Self {
        let kind = "partition".into();
        let target = "a".into();
        self.record("harness", EventKind::Fault { id, kind, target, lasting: true })
    }

    pub(crate) fn heal(&mut self, id: u64) -> &mut Self {
        self.record("harness", EventKind::Healed { id })
    }

    pub(crate) fn quiescent(&mut self, left: &[&str]) -> &mut Self {
        let left = left.iter().map(|left| left.to_string()).collect();
        self.record("judge", EventKind::Quiescent { left })
    }

    // The register.

    pub(crate) fn invoke_register_write(
        &mut self,
        process: &'static str,
        value: &str,
        if_version: Option<u64>,
    ) -> PendingOp {
        let register = "V".into();
        let value = value.into();
        self.invoke(process, Call::RegisterWrite { register, value, if_version })
    }

    pub(crate) fn register_write(&mut self, process: &'static str, value: &str, version: u64) -> &mut Self {
        let asked = self.invoke_register_write(process, value, None);
        self.ok(asked, Outcome::Written { version })
    }

    pub(crate) fn invoke_register_read(&mut self, process: &'static str) -> PendingOp {
        self.invoke(process, Call::RegisterRead { register: "V".into() })
    }

    pub(crate) fn complete_register_read(
        &mut self,
        asked: PendingOp,
        version: u64,
        value: &str,
    ) -> &mut Self {
        let value = (version > 0).then(|| value.to_owned());
        self.ok(asked, Outcome::Register { version, value })
    }

    pub(crate) fn register_read(&mut self, process: &'static str, version: u64, value: &str) -> &mut Self {
        let asked = self.invoke_register_read(process);
        self.complete_register_read(asked, version, value)
    }
}

/// Returns the checker for scripted and generated histories.
pub(crate) fn checker() -> Checker {
    Checker::new().grace(GRACE).progress_within(PROGRESS)
}

/// Returns the kinds of violation found in `events`.
pub(crate) fn kinds(checker: &Checker, events: Vec<Event>) -> BTreeSet<ViolationKind> {
    let report = checker.check(&History::new(events));
    report.violations.iter().map(|violation| violation.kind).collect()
}
