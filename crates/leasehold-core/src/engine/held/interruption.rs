//! Detection of work that may have stopped early.
//!
//! Work that stops on request often returns `Ok`, like finished work. A hold cannot see the
//! difference, but knows whether the work could have seen a request.
//!
//! # Implementation
//!
//! 1. Every kind of hold has a [`StopSignal`]. The signal records that its cancellation token was
//!    taken, and that a release request or an early warning was returned to the application.
//! 2. Work can also use further locks. So a task-local [`Observer`] exists while the work is
//!    polled. The observer keeps each signal with a taken token. Any further flag is also set for
//!    the observed hold.
//! 3. A release cancels the token too, but is no request to stop. So a release first records
//!    whether the token is already cancelled. A reader checks the token first, and the record next.
//! 4. The flags are only ever set. They are read after the work has returned, so work that has
//!    acted on a request has also set its flag.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use tokio_util::sync::CancellationToken;

use super::Held;
use crate::contract::session_deadline::LossReason;
use crate::util::sync::Mutex;

tokio::task_local! {
    static OBSERVER: Arc<Observer>;
}

struct Observer {
    observed: StopSignal,
    /// The signals with a token taken by the work, unless they were released without a request.
    with_token: Mutex<Vec<StopSignal>>,
}

/// The cancellation token of a hold, with a record of the requests to stop that the work has seen.
/// For authors of a [`Hold`](crate::Hold).
///
/// [`Once`](crate::Once#interrupted-work) reads the record, so that work that stops early does not
/// count as complete. Create a signal per hold. Clones share the record.
///
/// ```
/// use leasehold_core::backend::StopSignal;
/// use tokio_util::sync::CancellationToken;
///
/// let ended = CancellationToken::new();
/// let signal = StopSignal::new(ended.clone());
/// let stop = signal.cancellation_token(); // in `Hold::cancellation_token`
/// signal.record_release(); // in the guard's `release` and `drop`
/// ended.cancel();
/// assert!(stop.is_cancelled());
/// ```
#[derive(Debug, Clone)]
pub struct StopSignal(Arc<SignalState>);

#[derive(Debug, Default)]
struct SignalState {
    token: CancellationToken,
    token_taken: AtomicBool,
    asked_to_stop: AtomicBool,
    finished: AtomicBool,
    /// Empty until the release.
    cancelled_before_release: OnceLock<bool>,
}

impl StopSignal {
    /// Creates a signal. The hold cancels `token` at its end, or earlier to ask the work to stop.
    pub fn new(token: CancellationToken) -> Self {
        Self(Arc::new(SignalState { token, ..SignalState::default() }))
    }

    /// Returns the token for the application, and records that the work can see a cancellation.
    pub fn cancellation_token(&self) -> CancellationToken {
        self.0.token_taken.store(true, Ordering::Release);
        let _ = OBSERVER.try_with(|observer| {
            let mut signals = observer.with_token.lock();
            signals.retain(|signal| !Arc::ptr_eq(&signal.0, &self.0) && !signal.is_released_undisturbed());
            signals.push(self.clone());
        });
        self.0.token.clone()
    }

    /// Records that the guard releases the hold, so a later cancellation is no request to stop.
    /// Call this method before the release cancels the token, and not after a loss.
    pub fn record_release(&self) {
        self.0.cancelled_before_release.get_or_init(|| self.0.token.is_cancelled());
    }

    /// Records that [`Hold::expiring`](crate::Hold::expiring) completes. Call this method in the
    /// returned future. Has no effect after a release.
    pub fn record_warning(&self) {
        if self.0.cancelled_before_release.get().is_none() {
            self.record_request();
        }
    }

    /// Records that the application has seen a request to stop.
    pub(super) fn record_request(&self) {
        self.set(|state| &state.asked_to_stop);
    }

    /// Returns the token for the library's own use.
    pub(crate) fn token(&self) -> &CancellationToken {
        &self.0.token
    }

    /// Cancels the token, because the hold has ended.
    pub(super) fn end(&self, reason: LossReason) {
        if reason == LossReason::Released {
            self.record_release();
        }
        self.0.token.cancel();
    }

    fn set(&self, flag: fn(&SignalState) -> &AtomicBool) {
        flag(&self.0).store(true, Ordering::Release);
        let _ = OBSERVER.try_with(|observer| flag(&observer.observed.0).store(true, Ordering::Release));
    }

    fn is_released_undisturbed(&self) -> bool {
        self.0.cancelled_before_release.get() == Some(&false)
    }

    /// Returns `true` if the token was taken, and cancelled for any reason but the release.
    fn is_interrupting(&self) -> bool {
        self.0.token_taken.load(Ordering::Acquire)
            && self.0.token.is_cancelled()
            && !self.is_released_undisturbed()
    }
}

impl Held {
    /// Declares that the work is complete, even after a request to stop. Call this method after the
    /// last step of the work.
    ///
    /// Only [`Once`](crate::Once#interrupted-work) reads the mark. In the task of its work, the
    /// `Held` of an inner lock marks the whole run too.
    pub fn mark_finished(&self) {
        self.state.stop_signal().set(|state| &state.finished);
    }

    /// Runs `work`. Returns its output, and `true` if the work may have returned because of a
    /// request to stop.
    pub(crate) async fn observe_work<F: Future>(&self, work: F) -> (F::Output, bool) {
        let own = self.state.stop_signal();
        let observer = Arc::new(Observer { observed: own.clone(), with_token: Mutex::default() });
        let output = OBSERVER.scope(observer.clone(), work).await;
        let is_set = |flag: &AtomicBool| flag.load(Ordering::Acquire);
        let is_cancelled = observer.with_token.lock().iter().chain([own]).any(StopSignal::is_interrupting);
        (output, (is_cancelled || is_set(&own.0.asked_to_stop)) && !is_set(&own.0.finished))
    }
}
