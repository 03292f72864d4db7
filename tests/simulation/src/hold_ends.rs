//! The ends of holds, written down when they could be known.
//!
//! # Implementation
//!
//! A holder is told of the end before its entry is withdrawn. A task that waits for the end is woken then, and polled some time later in the same
//! instant: perhaps after one whom the withdrawal has let in, if that one was awake for another reason (seed 5709). So at each change of a queue
//! the holds are looked at first. A look does not disturb the hold, and what a task of its own sees besides is an end without a change.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use leasehold_core::sync::Mutex;
use leasehold_core::{Held, LossReason};
use leasehold_history::{EventKind, OpId, Recorder};

use crate::log::Log;

/// Of the holds of all processes.
pub(crate) struct HoldEnds {
    log: Arc<Log>,
    open_holds: Mutex<Vec<OpenHold>>,
}

struct OpenHold {
    op: OpId,
    recorder: Recorder,
    lost: Pin<Box<dyn Future<Output = LossReason> + Send>>,
}

impl HoldEnds {
    pub(crate) fn new(log: Arc<Log>) -> Arc<Self> {
        Arc::new(Self { log, open_holds: Mutex::default() })
    }

    /// A hold has begun.
    pub(crate) fn track_hold(self: &Arc<Self>, op: OpId, recorder: &Recorder, held: &Held) {
        let awaited = OpenHold { op, recorder: recorder.clone(), lost: Box::pin(held.lost()) };
        self.open_holds.lock().push(awaited);
        // Not behind the poll hook of its process, which would put it off.
        let (hold_ends, lost) = (Arc::clone(self), held.lost());
        tokio::spawn(async move {
            lost.await;
            hold_ends.record_ended();
        });
    }

    /// Writes down all that have come.
    pub(crate) fn record_ended(&self) {
        let mut context = Context::from_waker(Waker::noop());
        let mut awaited = self.open_holds.lock();
        awaited.retain_mut(|OpenHold { op, recorder, lost }| {
            let Poll::Ready(reason) = lost.as_mut().poll(&mut context) else { return true };
            if reason != LossReason::Released {
                self.log.count(loss_label(reason));
                recorder.record(EventKind::Lost { hold: *op, reason: format!("{reason:?}") });
            }
            false
        });
    }
}

/// What a loss is counted as.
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
