//! The choice between calling the application's code in place and queuing the call.

use std::cell::Cell;
use std::time::Duration;

use tokio::runtime::{Handle, RuntimeFlavor};

use super::report_queue::{ReportQueue, contain_panic, wait_delivered};

/// The longest wait for queued reports, when the process may be about to exit.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

thread_local! {
    static IS_LIBRARY_THREAD: Cell<bool> = const { Cell::new(false) };
}

/// Marks the calling thread as the library's driver or timer thread, which never runs a report.
pub(crate) fn mark_library_thread() {
    IS_LIBRARY_THREAD.set(true);
}

pub(super) fn is_library_thread() -> bool {
    IS_LIBRARY_THREAD.get()
}

/// The way in which a coordinator's reports reach the application.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Delivery {
    /// Through a [`ReportQueue`].
    Queued,
    /// By a direct call. For coordinators on an application's current-thread runtime, because
    /// tests need thread-local subscribers and a deterministic order.
    InPlace,
}

impl Delivery {
    /// Returns the delivery for a coordinator on an application's runtime.
    ///
    /// A report in place can block the task of a hold. This is only safe if the renewals stop too,
    /// so that the deadline ends the hold. With several threads, they would go on.
    pub(crate) fn for_custom_runtime(runtime: &Handle) -> Self {
        match runtime.runtime_flavor() {
            RuntimeFlavor::CurrentThread => Self::InPlace,
            _ => Self::Queued,
        }
    }

    /// Returns the delivery for the calling thread. A recipe over several coordinators can use any
    /// of them on the library's own driver, and the timer thread serves all coordinators.
    pub(super) fn on_this_thread(self) -> Self {
        if is_library_thread() { Self::Queued } else { self }
    }

    /// Runs or queues a report. A full queue drops the report.
    #[cfg(any(feature = "tracing", feature = "metrics"))]
    pub(super) fn deliver(self, queue: &'static ReportQueue, report: impl FnOnce() + Send + 'static) {
        match self.on_this_thread() {
            Self::Queued => queue.push(report),
            Self::InPlace => contain_panic(report),
        }
    }

    /// Runs or queues a report, even if the queue is full.
    pub(super) fn deliver_always(self, queue: &'static ReportQueue, report: impl FnOnce() + Send + 'static) {
        match self.on_this_thread() {
            Self::Queued => queue.push_always(report),
            Self::InPlace => contain_panic(report),
        }
    }

    /// Waits until the application has received the earlier reports, at most [`FLUSH_TIMEOUT`].
    pub(crate) async fn flush(self) {
        if self.on_this_thread() == Self::Queued {
            let _ = tokio::time::timeout(FLUSH_TIMEOUT, wait_delivered()).await;
        }
    }
}

/// The source of a report: a coordinator's backend and delivery.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Origin {
    pub(crate) backend: &'static str,
    pub(crate) delivery: Delivery,
}
