//! Spans for the driver's tasks, which only call the subscriber through reports.
//!
//! # Implementation
//!
//! 1. Creating, entering and dropping a `tracing::Span` all call the subscriber, so the span lives
//!    in a [`Scope`] that only reports can access. The opening report fills the scope and the
//!    closing report empties it. Dropping an empty scope doesn't call application code.
//! 2. **A full queue drops a whole span or nothing.** The closing report of an admitted span
//!    ignores the capacity. The number of such reports is bounded by the number of open spans.
//! 3. **The closing report runs after the opening report.** If the opening report was queued, so is
//!    the closing report.
//! 4. **The caller's span is the only exception to step 1.** It is looked up on the application's
//!    own thread during the application's call, and dropped by the opening report. If a task on the
//!    driver acquires locks on behalf of the call, a [`CallerSpan`] keeps the span in a scope,
//!    whose closing report follows the opening reports of the task's acquisitions.
//! 5. **No destructor calls the subscriber while a panic unwinds**, because a second panic would
//!    abort the process. [`within`] catches panics from each call separately.

use std::sync::Arc;

use tracing::Level;
use tracing::level_filters::{LevelFilter, STATIC_MAX_LEVEL};

use super::delivery::{Delivery, Origin, is_library_thread};
use super::report_queue::{EVENTS, contain_panic};
use crate::util::sync::Mutex;

tokio::task_local! {
    /// The scope of the [`CallerSpan`] that applies to the running future.
    static CALLER: Scope;
}

/// Returns `false` if no subscriber wants debug events and spans. This never calls application
/// code.
pub(super) fn is_debug_enabled() -> bool {
    Level::DEBUG <= STATIC_MAX_LEVEL && Level::DEBUG <= LevelFilter::current()
}

/// A reference for emitting events inside a span, without keeping the span open.
#[derive(Clone, Default)]
pub(crate) struct Scope(Option<Arc<Mutex<Option<Arc<tracing::Span>>>>>);

impl Scope {
    fn is_enabled(&self) -> bool {
        self.0.is_some()
    }

    fn get(&self) -> Option<Arc<tracing::Span>> {
        self.0.as_ref()?.lock().clone()
    }

    fn set(&self, span: Option<tracing::Span>) {
        if let Some(slot) = &self.0 {
            let old = std::mem::replace(&mut *slot.lock(), span.map(Arc::new));
            drop(old);
        }
    }

    /// Runs `code` inside the span. Only a report may call this method.
    pub(super) fn run(&self, code: impl FnOnce()) {
        within(self.get().as_deref(), code);
    }
}

/// The span of an acquisition or a hold, which is closed on drop.
pub(crate) struct Span {
    scope: Scope,
    delivery: Delivery,
}

impl Span {
    /// Opens a debug span with the function from `prepare`. Without a `parent`, the span is
    /// a child of the caller's span.
    pub(super) fn open<F>(delivery: Delivery, parent: &Scope, prepare: impl FnOnce() -> F) -> Self
    where
        F: FnOnce() -> tracing::Span + Send + 'static,
    {
        let delivery = delivery.on_this_thread();
        if !is_debug_enabled() {
            return Self::disabled(delivery);
        }

        let is_admitted = admit(delivery);
        if !is_admitted {
            return Self::disabled(delivery);
        }

        let parent = if parent.is_enabled() {
            parent.clone()
        } else {
            CALLER.try_with(Scope::clone).unwrap_or_default()
        };
        let mut caller = None;
        if delivery == Delivery::Queued && !parent.is_enabled() && !is_library_thread() {
            contain_panic(|| caller = Some(tracing::Span::current()));
        }

        let scope = Scope(Some(Arc::default()));
        let opened = scope.clone();
        let create = prepare();
        delivery.deliver_always(&EVENTS, move || {
            let parent_span = parent.get();
            let enclosing = parent_span.as_deref().or(caller.as_ref());
            within(enclosing, || opened.set(Some(create())));
        });

        Self { scope, delivery }
    }

    /// Returns a span that reports nothing.
    fn disabled(delivery: Delivery) -> Self {
        Self { scope: Scope::default(), delivery }
    }

    pub(super) fn scope(&self) -> Scope {
        self.scope.clone()
    }
}

impl Drop for Span {
    fn drop(&mut self) {
        let scope = std::mem::take(&mut self.scope);
        if scope.is_enabled() {
            self.delivery.deliver_always(&EVENTS, move || scope.set(None));
        }
    }
}

/// Keeps the caller's span open for a driver task that acquires locks on the caller's behalf.
pub(crate) struct CallerSpan(Span);

impl CallerSpan {
    /// Captures the current span. This must run as part of the application's call.
    pub(crate) fn current(origin: Origin) -> Self {
        let delivery = origin.delivery;
        if !is_debug_enabled() || is_library_thread() {
            return Self(Span::disabled(delivery));
        }

        let is_admitted = admit(delivery);
        if !is_admitted {
            return Self(Span::disabled(delivery));
        }

        let scope = Scope(Some(Arc::default()));
        contain_panic(|| scope.set(Some(tracing::Span::current())));
        Self(Span { scope, delivery })
    }

    /// Runs `future` with this span as the parent of its acquisitions.
    pub(crate) fn apply<F: Future>(&self, future: F) -> impl Future<Output = F::Output> {
        CALLER.scope(self.0.scope(), future)
    }
}

/// Returns `true` if there is room for a new span's reports. Otherwise, the span is counted as
/// dropped.
fn admit(delivery: Delivery) -> bool {
    match delivery {
        Delivery::Queued => EVENTS.admit(),
        Delivery::InPlace => true,
    }
}

/// Enters `span`, runs `code` and exits. Never panics.
fn within(span: Option<&tracing::Span>, code: impl FnOnce()) {
    let mut entered = None;
    contain_panic(|| entered = span.map(tracing::Span::enter));
    contain_panic(code);
    contain_panic(|| drop(entered));
}
