//! Faults that a test injects into the calls of a service.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use leasehold_core::backend::sync::Mutex;
use leasehold_core::backend::{AttemptId, KeyPath};

/// The operation of a call to the service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Operation {
    /// A session is opened.
    OpenSession,
    /// A session renews itself.
    Renew,
    /// A session is closed.
    CloseSession,
    /// `Queue::enqueue`.
    Enqueue,
    /// `Queue::view`.
    View,
    /// `Queue::wait`.
    Wait,
    /// `Queue::withdraw`.
    Withdraw,
    /// `Queue::update_entry`.
    UpdateEntry,
    /// `Queue::entries` and `Queue::entry`.
    Entries,
    /// `Session::queues`.
    Queues,
    /// `Session::own_entries`, which a coordinator calls three times per TTL.
    OwnEntries,
    /// `Session::read`.
    Read,
    /// `Session::write`.
    Write,
    /// `Session::delete`.
    Delete,
    /// `Session::registers`.
    Registers,
    /// `Session::register_changed`.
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

/// A call that is about to be sent, as passed to the hook of
/// [`MemoryService::on_call`](crate::MemoryService::on_call).
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Call {
    /// The requested operation.
    pub operation: Operation,
    /// The ID of the calling session, or `None` when opening a session.
    pub session: Option<String>,
    /// The queue or the register.
    pub path: Option<KeyPath>,
    /// The affected attempt, if any.
    pub attempt: Option<AttemptId>,
    /// The number of this call since the hook was set, starting at 1.
    pub nth: u64,
}

/// A fault to inject into a call.
///
/// A [cut](crate::MemoryBackend::cut) takes precedence: new requests fail with `Unavailable`, and
/// delayed replies are lost. A request that was sent before the cut still arrives.
///
/// `wait` and `register_changed` are waits, not requests. Only these faults affect them:
///
/// - [`Fault::Delay`] delays the report of the change.
/// - [`Fault::Refuse`] wakes the waiter immediately, without a change.
/// - [`Fault::Deny`] fails the wait.
/// - [`Fault::Wake`] and [`Fault::LoseEvent`] apply only to waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Fault {
    /// No fault.
    None,
    /// The request fails with `Unavailable` and is not applied.
    Refuse,
    /// The request fails with the permanent error `PermissionDenied` and is not applied.
    Deny,
    /// The request arrives after this delay. If the request timeout passes first, the caller gets
    /// `Indeterminate`, but the request still arrives.
    Delay(Duration),
    /// The request never arrives. The caller gets `Indeterminate`.
    LoseRequest,
    /// The request is applied, but the reply is lost. The caller gets `Indeterminate`.
    LoseReply,
    /// The request is applied immediately, but the reply is delayed and may be outdated. If the
    /// request timeout passes first, the caller gets `Indeterminate`.
    DelayReply(Duration),
    /// Like `DelayReply`, but the reply also arrives if the connection broke and was repaired
    /// meanwhile. After a [restore](crate::MemoryService::restore), this is a late reply of the
    /// former server.
    StrayReply(Duration),
    /// The caller gets `Indeterminate` immediately, and the request arrives after this delay.
    DeliverLate(Duration),
    /// The wait ends after this time, even without a change. Simulates a cancelled watch or
    /// compacted events.
    Wake(Duration),
    /// The event of a change is lost. After this delay, the connection breaks and the waiter reads
    /// again.
    LoseEvent(Duration),
    /// `view` returns the oldest permitted state: the queue as of this session's last change,
    /// read or notification. Other operations are unaffected.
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
