//! Decides whether to call application code directly or through a queue.

use std::cell::Cell;
use std::time::Duration;

use tokio::runtime::{Handle, RuntimeFlavor};

use super::report_queue::{ReportQueue, contain_panic, wait_delivered};

/// How long to wait for queued reports when the process may be about to exit.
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

/// How a coordinator's reports reach the application.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Delivery {
    /// Through a [`ReportQueue`].
    Queued,
    /// Through a direct call. This is used for coordinators on an application's current-thread
    /// runtime, because tests need thread-local subscribers and a deterministic order.
    InPlace,
}

impl Delivery {
    /// Returns the delivery method for a coordinator on an application's runtime.
    ///
    /// Running a report in place can block a hold's task. That is only safe if renewals stop too,
    /// so that the hold expires at the deadline. On a multi-threaded runtime they would continue.
    pub(crate) fn for_custom_runtime(runtime: &Handle) -> Self {
        match runtime.runtime_flavor() {
            RuntimeFlavor::CurrentThread => Self::InPlace,
            _ => Self::Queued,
        }
    }

    /// Returns the delivery method for the calling thread. The thread matters because a recipe that
    /// spans several coordinators can use any of them on the library's own driver, and the timer
    /// thread serves all coordinators.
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

    /// Waits up to [`FLUSH_TIMEOUT`] for the application to receive all earlier reports.
    pub(crate) async fn flush(self) {
        if self.on_this_thread() == Self::Queued {
            let _ = tokio::time::timeout(FLUSH_TIMEOUT, wait_delivered()).await;
        }
    }
}

/// The source of a report: a coordinator's backend and delivery method.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Origin {
    pub(crate) backend: &'static str,
    pub(crate) delivery: Delivery,
}
