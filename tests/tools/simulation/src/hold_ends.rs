//! Records the end of each hold as soon as the holder could know of it.
//!
//! # Implementation
//!
//! 1. A holder is notified of the end before its entry is withdrawn.
//! 2. A task waiting for the end is woken then, but polled later in the same instant. The successor
//!    may run first if already awake for another reason (seed 5709).
//! 3. For that reason, all holds are checked before each queue change is recorded. Checking a hold
//!    does not affect it.
//! 4. Each hold also has a task that notices if it ends without a queue change.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use leasehold_core::backend::sync::Mutex;
use leasehold_core::{Held, LossReason};
use leasehold_history::{EventKind, OpId, Recorder};

use crate::log::Log;

/// The open holds of all processes.
pub(crate) struct HoldEnds {
    log: Arc<Log>,
    open_holds: Mutex<Vec<OpenHold>>,
}

struct OpenHold {
    op: OpId,
    recorder: Recorder,
    lost: Pin<Box<dyn Future<Output = leasehold_core::Loss> + Send>>,
}

impl HoldEnds {
    pub(crate) fn new(log: Arc<Log>) -> Arc<Self> {
        Arc::new(Self { log, open_holds: Mutex::default() })
    }

    /// Starts tracking a new hold.
    pub(crate) fn track_hold(self: &Arc<Self>, op: OpId, recorder: &Recorder, held: &Held) {
        let awaited = OpenHold { op, recorder: recorder.clone(), lost: Box::pin(held.lost()) };
        self.open_holds.lock().push(awaited);
        // Bypass the process's poll hook, which would delay this task.
        let hold_ends = Arc::clone(self);
        let lost = held.lost();
        tokio::spawn(async move {
            lost.await;
            hold_ends.record_ended();
        });
    }

    /// Records the locks lost since the last call and forgets those that are no longer held.
    pub(crate) fn record_ended(&self) {
        let mut context = Context::from_waker(Waker::noop());
        let mut awaited = self.open_holds.lock();
        awaited.retain_mut(|OpenHold { op, recorder, lost }| {
            let Poll::Ready(reason) = lost.as_mut().poll(&mut context).map(|loss| loss.reason()) else {
                return true;
            };
            if reason != LossReason::Released {
                self.log.count(loss_label(reason));
                recorder.record(EventKind::Lost { hold: *op, reason: format!("{reason:?}") });
            }
            false
        });
    }
}

/// Returns the counter name for a loss.
fn loss_label(reason: LossReason) -> &'static str {
    match reason {
        LossReason::DeadlinePassed => "lost_deadline",
        LossReason::SessionEnded => "lost_session",
        LossReason::EntryRemoved => "lost_entry",
        LossReason::ForceReleased => "lost_by_force",
        LossReason::MaxHoldPassed => "lost_max_hold",
        LossReason::ShutDown => "lost_shutdown",
        _ => "lost_otherwise",
    }
}
