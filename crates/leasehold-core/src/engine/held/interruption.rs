//! Detection of work that may have stopped early.
//!
//! Work that stops on request often returns `Ok`, like finished work. A hold cannot see the
//! difference, but knows whether the work could have seen a request.
//!
//! # Implementation
//!
//! 1. A hold records that its cancellation token was taken, and that a release request or an early
//!    warning was returned to the application.
//! 2. Work can also use further locks. So a task-local [`Observer`] exists while the work is
//!    polled. A flag set for any hold is set for the observed hold too, and the observer keeps each
//!    hold with a taken token.
//! 3. A release cancels the token too, but is no request to stop. So the end of a hold records
//!    whether a request came first.
//! 4. The flags are only ever set. They are read after the work has returned, so work that has
//!    acted on a request has also set its flag.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio_util::sync::CancellationToken;

use super::{Held, HoldState};
use crate::contract::session_deadline::LossReason;
use crate::util::sync::Mutex;

tokio::task_local! {
    static OBSERVER: Arc<Observer>;
}

struct Observer {
    observed: Held,
    /// The holds with a token taken by the work, unless they were released without a request.
    with_token: Mutex<Vec<Held>>,
}

/// The requests to stop, as far as visible to the work of a hold.
#[derive(Default)]
pub(crate) struct Interruption {
    token_taken: AtomicBool,
    asked_to_stop: AtomicBool,
    finished: AtomicBool,
    cancelled_before_end: AtomicBool,
}

impl Interruption {
    /// Records that the application has taken the cancellation token.
    pub(crate) fn note_token_taken(&self) {
        self.set(|flags| &flags.token_taken);
    }

    pub(crate) fn note_asked_to_stop(&self) {
        self.set(|flags| &flags.asked_to_stop);
    }

    /// Called once, before the end of the hold cancels `stop`.
    pub(super) fn note_end(&self, stop: Option<&CancellationToken>) {
        self.cancelled_before_end.store(stop.is_some_and(CancellationToken::is_cancelled), Ordering::Release);
    }

    fn set(&self, flag: fn(&Self) -> &AtomicBool) {
        flag(self).store(true, Ordering::Release);
        let _ = OBSERVER.try_with(|observer| {
            flag(&observer.observed.state.interruption).store(true, Ordering::Release);
        });
    }
}

impl HoldState {
    /// Returns `true` if the token was cancelled for any reason but the release.
    fn is_stop_requested(&self) -> bool {
        // The release sets the reason before it cancels the token.
        let is_cancelled = self.stop_token().is_cancelled();
        match self.reason.get() {
            None => is_cancelled,
            Some(LossReason::Released) => self.interruption.cancelled_before_end.load(Ordering::Acquire),
            Some(_) => true,
        }
    }
}

impl Held {
    /// Declares that the work is complete, even after a request to stop. Call this method after the
    /// last step of the work.
    ///
    /// Only [`Once`](crate::Once#interrupted-work) reads the mark. In the task of its work, the
    /// `Held` of an inner lock marks the whole run too.
    pub fn mark_finished(&self) {
        self.state.interruption.set(|flags| &flags.finished);
    }

    /// Records that the application has taken this hold's cancellation token, or a derived token.
    pub(crate) fn note_token_taken(&self) {
        self.state.interruption.note_token_taken();
        let _ = OBSERVER.try_with(|observer| {
            let mut holds = observer.with_token.lock();
            let matters = |held: &Held| held.state.reason.get().is_none() || held.state.is_stop_requested();
            holds.retain(|held| !held.is_same_hold(self) && matters(held));
            holds.push(self.clone());
        });
    }

    /// Runs `work`. Returns its output, and `true` if the work may have returned because of a
    /// request to stop.
    pub(crate) async fn observe_work<F: Future>(&self, work: F) -> (F::Output, bool) {
        let observer = Arc::new(Observer { observed: self.clone(), with_token: Mutex::default() });
        let output = OBSERVER.scope(observer.clone(), work).await;
        let Interruption { token_taken, asked_to_stop, finished, .. } = &self.state.interruption;
        let is_set = |flag: &AtomicBool| flag.load(Ordering::Acquire);
        let is_cancelled = (is_set(token_taken) && self.state.is_stop_requested())
            || observer.with_token.lock().iter().any(|held| held.state.is_stop_requested());
        (output, (is_cancelled || is_set(asked_to_stop)) && !is_set(finished))
    }
}
