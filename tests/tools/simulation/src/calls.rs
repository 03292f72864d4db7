//! Faults of single calls.

use std::time::Duration;

use leasehold_memory::{Fault, Operation};
use leasehold_testkit::SeededRng;

use crate::plan::{CallFaults, Settings};

/// A fault of a backend call. The contract allows each of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum CallFault {
    /// The call fails without effect.
    Error,
    /// The request is delayed, possibly beyond the request timeout.
    Delay,
    /// The request never arrives.
    RequestLost,
    /// The request is applied, but its reply is lost.
    ReplyLost,
    /// The request is applied at once, but its reply is delayed.
    ReplyLate,
    /// The request gets no reply and is applied much later.
    Ghost,
    /// A change is reported late.
    EventLate,
    /// A change is not reported; later the connection breaks.
    EventLost,
    /// A notification without a change, like a duplicate event.
    EventDuplicated,
    /// A watch returns even though nothing has changed.
    WatchCancelled,
    /// A watch is interrupted and the next read is refused once. The missed events are lost, so the
    /// queue must be listed again.
    Compacted,
    /// A read of a queue returns an old state.
    StaleRead,
}

impl CallFault {
    pub(crate) const ALL: [Self; 12] = [
        Self::Error,
        Self::Delay,
        Self::RequestLost,
        Self::ReplyLost,
        Self::ReplyLate,
        Self::Ghost,
        Self::EventLate,
        Self::EventLost,
        Self::EventDuplicated,
        Self::WatchCancelled,
        Self::Compacted,
        Self::StaleRead,
    ];

    pub(crate) fn concerns(self, operation: Operation) -> bool {
        let is_wait = matches!(operation, Operation::Wait | Operation::RegisterChanged);
        match self {
            Self::EventLate
            | Self::EventLost
            | Self::EventDuplicated
            | Self::WatchCancelled
            | Self::Compacted => is_wait,
            Self::StaleRead => operation == Operation::View,
            // For a read, a ghost is the same as a lost request.
            Self::Ghost => matches!(
                operation,
                Operation::Enqueue
                    | Operation::Withdraw
                    | Operation::UpdateEntry
                    | Operation::Write
                    | Operation::Delete
            ),
            Self::Error | Self::Delay | Self::RequestLost | Self::ReplyLost | Self::ReplyLate => !is_wait,
        }
    }

    fn fault(self, rng: &SeededRng, settings: &Settings) -> Fault {
        let millis = |first, last| Duration::from_millis(rng.between(first, last));
        match self {
            Self::Error => Fault::Refuse,
            Self::Delay if rng.chance(700) => Fault::Delay(millis(1, settings.request_timeout / 2)),
            Self::Delay => Fault::Delay(millis(settings.request_timeout, settings.ttl * 2)),
            Self::RequestLost => Fault::LoseRequest,
            Self::ReplyLost => Fault::LoseReply,
            Self::ReplyLate => Fault::DelayReply(millis(1, settings.request_timeout * 2)),
            Self::Ghost => Fault::DeliverLate(millis(1, settings.ttl * 2)),
            Self::EventLate => Fault::Delay(millis(1, settings.ttl)),
            Self::EventLost => Fault::LoseEvent(millis(1, settings.ttl)),
            Self::EventDuplicated => Fault::Refuse,
            Self::WatchCancelled | Self::Compacted => Fault::Wake(millis(1, settings.ttl)),
            Self::StaleRead => Fault::Stale,
        }
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Error => "error",
            Self::Delay => "delay",
            Self::RequestLost => "request_lost",
            Self::ReplyLost => "reply_lost",
            Self::ReplyLate => "reply_late",
            Self::Ghost => "ghost",
            Self::EventLate => "event_late",
            Self::EventLost => "event_lost",
            Self::EventDuplicated => "event_duplicated",
            Self::WatchCancelled => "watch_cancelled",
            Self::Compacted => "compacted",
            Self::StaleRead => "stale_read",
        }
    }
}

/// Returns the fault of the `nth` call, if any. The result depends only on the arguments, so
/// removing faults from a run keeps the remaining faults unchanged.
pub(crate) fn draw(
    faults: &CallFaults,
    settings: &Settings,
    seed: u64,
    nth: u64,
    operation: Operation,
) -> Option<(CallFault, Fault)> {
    if faults.only.as_ref().is_some_and(|only| !only.contains(&nth)) {
        return None;
    }
    let rng = SeededRng::for_purpose(seed, nth << 8 | 7);
    let (kind, _) = faults
        .kinds
        .iter()
        .find(|(kind, frequency)| kind.concerns(operation) && rng.below(10_000) < *frequency)?;
    Some((*kind, kind.fault(&rng, settings)))
}
