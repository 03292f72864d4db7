//! The recorded events of a run.

use serde::{Deserialize, Serialize};

use super::as_text;
use super::call::{Call, Outcome};
use leasehold_core::backend::Mode;

/// A line of a history.
///
/// The JSON form is a flat object:
/// `{"at":1200,"process":"a","event":"ok","op":3,"outcome":"granted","token":"…"}`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// Nanoseconds on a monotonic clock shared by all processes of the history.
    pub at: u64,
    /// The real or simulated process. An event log, a proxy and the harness have their own names.
    pub process: String,
    /// The event's kind and data.
    #[serde(flatten)]
    pub kind: EventKind,
}

/// The number of an operation, unique within its process.
pub type OpId = u64;

/// The kind and data of an event.
///
/// An operation begins with [`Invoke`](EventKind::Invoke), recorded before the request. It ends
/// with [`Ok`](EventKind::Ok), [`Fail`](EventKind::Fail) or [`Info`](EventKind::Info), recorded
/// after the reply. With `Info` or without an end, the operation may take effect at any time after
/// its start, at most once.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub enum EventKind {
    /// An operation begins.
    Invoke {
        /// The operation's number.
        op: OpId,
        /// The request.
        #[serde(flatten)]
        call: Call,
    },
    /// An operation succeeded.
    Ok {
        /// The operation's number.
        op: OpId,
        /// The result.
        #[serde(flatten)]
        outcome: Outcome,
    },
    /// An operation failed without effect.
    Fail {
        /// The operation's number.
        op: OpId,
        /// The name of the [`ErrorKind`](leasehold_core::ErrorKind), or [`STALE`](super::STALE)
        /// from a fenced resource.
        error: String,
    },
    /// An operation's outcome is unknown, after a timeout, a lost reply or a cancellation.
    Info {
        /// The operation's number.
        op: OpId,
        /// The name of the [`ErrorKind`](leasehold_core::ErrorKind), or
        /// [`CANCELLED`](super::CANCELLED).
        error: String,
    },
    /// A holder was notified of a loss.
    Lost {
        /// The operation that acquired the hold.
        hold: OpId,
        /// The name of the [`LossReason`](leasehold_core::LossReason).
        reason: String,
    },
    /// The process opened or renewed its session.
    SessionLive {
        /// The service's name for the session.
        session: String,
        /// The local deadline. Until then, the process considers the session's locks held.
        until: u64,
    },
    /// The process was notified that its session was lost.
    SessionLost {
        /// The service's name for the session.
        session: String,
        /// The name of the [`LossReason`](leasehold_core::LossReason).
        reason: String,
    },
    /// Something panicked.
    Panicked {
        /// The panic message.
        message: String,
    },
    /// A process was stopped, as by SIGSTOP.
    Paused {
        /// The process.
        whom: String,
    },
    /// A paused process was resumed.
    Resumed {
        /// The process.
        whom: String,
    },
    /// A process was killed and no longer waits for its pending operations.
    Killed {
        /// The process.
        whom: String,
    },
    /// A fault was injected into a connection, a server or a clock.
    Fault {
        /// A number unique among faults.
        id: u64,
        /// The kind, such as `partition`, `restart` or `lost_reply`.
        kind: String,
        /// The fault's target.
        target: String,
        /// `true` if the fault lasts until [healed](EventKind::Healed), `false` if instantaneous.
        lasting: bool,
    },
    /// A lasting fault ended.
    Healed {
        /// The fault's number.
        id: u64,
    },
    /// The service created an entry.
    EntryCreated {
        /// The queue.
        lock: String,
        /// The [`AttemptId`](leasehold_core::backend::AttemptId) as text, or the service's name for
        /// the entry.
        entry: String,
        /// The order in its fencing token.
        order: u64,
        /// The position in the queue; smaller numbers are ahead. Equals `order` on most services.
        position: u64,
        /// The requested mode.
        #[serde(with = "as_text")]
        mode: Mode,
    },
    /// The service changed an entry's mode.
    EntryChanged {
        /// The queue.
        lock: String,
        /// The entry's name.
        entry: String,
        /// The new mode.
        #[serde(with = "as_text")]
        mode: Mode,
    },
    /// The service removed an entry.
    EntryRemoved {
        /// The queue.
        lock: String,
        /// The entry's name.
        entry: String,
        /// The cause.
        why: RemovalCause,
    },
    /// The final state of a fenced resource, read without a token after all workers finished.
    Verdict {
        /// The resource's name.
        resource: String,
        /// The number of accepted writes.
        version: u64,
        /// The final value.
        value: u64,
    },
    /// All contenders have finished, so nothing may remain of their holds and acquisitions.
    Quiescent {
        /// Leftovers reported by the service or a client: entries, leases, watches, nodes.
        left: Vec<String>,
    },
}

/// The cause of an entry's removal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RemovalCause {
    /// The owner released or withdrew the entry.
    Withdrawn,
    /// The session expired.
    Expired,
    /// An administrator or a fault removed the entry.
    Forced,
    /// The event log shows no cause.
    Unknown,
}
