//! Faults that a test can inject into calls to the service.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use leasehold_core::backend::sync::Mutex;
use leasehold_core::backend::{AttemptId, KeyPath};

/// The operation that a call asks the service to perform.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Operation {
    /// Opening a session.
    OpenSession,
    /// Renewing a session.
    Renew,
    /// Closing a session.
    CloseSession,
    /// Adding an entry to a queue (`Queue::enqueue`).
    Enqueue,
    /// Reading a queue's contenders (`Queue::view`).
    View,
    /// Waiting for a queue or one of its entries to change (`Queue::wait`).
    Wait,
    /// Removing an entry from a queue (`Queue::withdraw`).
    Withdraw,
    /// Changing an entry's mode or value (`Queue::update_entry`).
    UpdateEntry,
    /// Reading entries along with their values (`Queue::entries` and `Queue::entry`).
    Entries,
    /// Listing queues (`Session::queues`).
    Queues,
    /// Listing the session's own entries (`Session::own_entries`), which a coordinator does three
    /// times per TTL.
    OwnEntries,
    /// Reading a register (`Session::read`).
    Read,
    /// Writing to a register (`Session::write`).
    Write,
    /// Deleting a register (`Session::delete`).
    Delete,
    /// Listing registers (`Session::registers`), or reading those under a prefix
    /// (`Session::follow_registers`).
    Registers,
    /// Waiting for a register to change (`Session::register_changed`), or for any under a prefix.
    RegisterChanged,
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Operation::OpenSession => "open_session",
            Operation::Renew => "renew",
            Operation::CloseSession => "close",
            Operation::Enqueue => "enqueue",
            Operation::View => "view",
            Operation::Wait => "wait",
            Operation::Withdraw => "withdraw",
            Operation::UpdateEntry => "publish",
            Operation::Entries => "entries",
            Operation::Queues => "queues",
            Operation::OwnEntries => "own_entries",
            Operation::Read => "read",
            Operation::Write => "write",
            Operation::Delete => "delete",
            Operation::Registers => "registers",
            Operation::RegisterChanged => "register_changed",
        })
    }
}

/// A call that is about to be sent, as seen by the
/// [`MemoryService::on_call`](crate::MemoryService::on_call) hook.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Call {
    /// The requested operation.
    pub operation: Operation,
    /// The ID of the calling session, or `None` when opening a session.
    pub session: Option<String>,
    /// The path of the queue or register, if the call refers to one.
    pub path: Option<KeyPath>,
    /// The ID of the acquisition attempt that the call refers to, if any.
    pub attempt: Option<AttemptId>,
    /// The call's sequence number. The first call after you set the hook is number 1.
    pub nth: u64,
}

/// A fault to inject into a call.
///
/// Return a `Fault` from the [`on_call`](crate::MemoryService::on_call) hook to make a call fail,
/// arrive late or lose its reply.
///
/// A [broken connection](crate::MemoryBackend::cut) overrides any fault: new requests fail with
/// `Unavailable` and delayed replies are lost. Requests that were sent before the connection broke
/// still arrive.
///
/// Unlike ordinary requests, `wait` and `register_changed` wait for something to change. Only the
/// following faults affect them:
///
/// - [`Fault::Delay`] delays the notification.
/// - [`Fault::Refuse`] wakes the waiter immediately, even if nothing has changed.
/// - [`Fault::Deny`] makes the call fail.
/// - [`Fault::Wake`] and [`Fault::LoseEvent`] are specific to these two calls.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Fault {
    /// The call proceeds normally.
    None,
    /// The request fails with `Unavailable` and is not applied.
    Refuse,
    /// The request fails with a permanent `PermissionDenied` error and is not applied.
    Deny,
    /// The request arrives after the given delay. If it times out first, the caller gets
    /// `Indeterminate`, but the request still arrives.
    Delay(Duration),
    /// The request never arrives, and the caller gets `Indeterminate`.
    LoseRequest,
    /// The request is applied but its reply is lost, so the caller gets `Indeterminate`.
    LoseReply,
    /// The request is applied immediately, but the reply is delayed and may be out of date when it
    /// arrives. If the request times out first, the caller gets `Indeterminate`.
    DelayReply(Duration),
    /// Like `DelayReply`, except that the reply arrives even if the connection breaks and recovers
    /// in the meantime. Combine this with [`restore`](crate::MemoryService::restore) to simulate a
    /// reply that is sent before a failover but arrives after it.
    StrayReply(Duration),
    /// The caller gets `Indeterminate` immediately, but the request still reaches the service after
    /// the given delay.
    DeliverLate(Duration),
    /// The waiter wakes up after the given time even if nothing has changed. This simulates a
    /// server that cancels a watch or discards events during compaction.
    Wake(Duration),
    /// The change notification is lost. After the given delay, the connection breaks and the waiter
    /// reads the state again.
    LoseEvent(Duration),
    /// `view` returns the stalest data that a backend is allowed to return: the queue as it was
    /// when this session last changed it, read it or was notified about it. Other operations are
    /// unaffected.
    Stale,
}

type ChooseFault = Arc<dyn Fn(&Call) -> Fault + Send + Sync>;

/// A service's fault hook and call counter.
#[derive(Default)]
pub(crate) struct FaultHook(Mutex<Option<(ChooseFault, u64)>>);

impl FaultHook {
    pub(crate) fn set(&self, hook: Option<ChooseFault>) {
        *self.0.lock() = hook.map(|hook| (hook, 0));
    }

    /// Returns the fault for the next call. The hook runs with no mutex held, so it may use the
    /// service.
    pub(crate) fn next(&self, call: impl FnOnce(u64) -> Call) -> Fault {
        let (hook, nth) = {
            let mut slot = self.0.lock();
            let Some((hook, count)) = slot.as_mut() else { return Fault::None };
            *count += 1;
            (Arc::clone(hook), *count)
        };

        hook(&call(nth))
    }
}
