//! Recording of holds for the history checker.

use std::collections::BTreeSet;
use std::time::Duration;

use leasehold_core::backend::{Clock, Mode};
use leasehold_core::{Mutex, MutexGuard};
use leasehold_history::{Call, Checker, EventKind, History, OpId, Outcome, Recorder, Report, ViolationKind};
pub(crate) use leasehold_testkit::soon;

/// The allowed delay of a loss notification on a busy machine.
const GRACE: Duration = Duration::from_millis(150);

pub(crate) fn recorder() -> Recorder {
    Recorder::in_memory("harness", Clock::system())
}

/// Records the start of an acquisition. Each history covers a single lock.
pub(crate) fn invoke_acquire(recorder: &Recorder) -> OpId {
    recorder.invoke(Call::Acquire { lock: "the lock".into(), mode: Mode::Exclusive, only_if_free: false })
}

/// A hold and its recorder.
pub(crate) struct Hold {
    recorder: Recorder,
    op: OpId,
    guard: MutexGuard,
}

/// Acquires `mutex` and records the grant.
pub(crate) async fn lock(recorder: &Recorder, who: &str, mutex: Mutex) -> Hold {
    let recorder = recorder.process(who);
    let op = invoke_acquire(&recorder);
    let guard = soon(mutex.lock()).await.unwrap();
    recorder.ok(op, Outcome::Granted { token: guard.fencing_token(), session: None });
    Hold { recorder, op, guard }
}

impl Hold {
    pub(crate) fn is_held(&self) -> bool {
        self.guard.held().is_held()
    }

    /// Waits until the lock is lost, and records the loss.
    pub(crate) async fn lost(&self) -> leasehold_core::LossReason {
        let reason = soon(self.guard.lost()).await.reason();
        self.recorder.record(EventKind::Lost { hold: self.op, reason: format!("{reason:?}") });
        assert!(!self.is_held());
        reason
    }

    pub(crate) async fn release(self) {
        let op = self.recorder.invoke(Call::Release { hold: self.op });
        soon(self.guard.release()).await.unwrap();
        self.recorder.ok(op, Outcome::Done);
    }
}

pub(crate) fn check_history(recorder: &Recorder) -> Report {
    Checker::new().grace(GRACE).check(&History::new(recorder.events()))
}

pub(crate) fn assert_exactly(recorder: &Recorder, expected: &[ViolationKind]) {
    let report = check_history(recorder);
    let found: BTreeSet<_> = report.violations.iter().map(|violation| violation.kind).collect();
    assert_eq!(found, BTreeSet::from_iter(expected.iter().copied()), "{report}");
}
