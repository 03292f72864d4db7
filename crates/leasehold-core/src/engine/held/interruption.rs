//! Detection of work that may have stopped early.
//!
//! Work that stops on request often returns `Ok`, like finished work. A hold cannot see the
//! difference, but knows whether the work could have seen a request.
//!
//! # Implementation
//!
//! 1. A hold records that its cancellation token was taken, and that a release request or an early
//!    warning was returned to the application.
//! 2. Work can also acquire inner locks. So a task-local names the observed hold while the work is
//!    polled, and a flag that is set for any hold is set for the observed hold too.
//! 3. The flags are only ever set. They are read after the work has returned, so work that has
//!    acted on a request has also set its flag.

use std::sync::atomic::{AtomicBool, Ordering};

use super::Held;

tokio::task_local! {
    static OBSERVED: Held;
}

/// The requests to stop, as far as visible to the work of a hold.
#[derive(Default)]
pub(super) struct Interruption {
    token_taken: AtomicBool,
    told_to_stop: AtomicBool,
    finished: AtomicBool,
}

/// Records that the application has taken the token of a hold with several members.
pub(crate) fn note_token_taken() {
    Interruption::default().note_token_taken();
}

impl Interruption {
    pub(super) fn note_token_taken(&self) {
        self.set(|flags| &flags.token_taken);
    }

    pub(super) fn note_told_to_stop(&self) {
        self.set(|flags| &flags.told_to_stop);
    }

    fn set(&self, flag: fn(&Self) -> &AtomicBool) {
        flag(self).store(true, Ordering::Release);
        let _ = OBSERVED.try_with(|held| flag(&held.state.interruption).store(true, Ordering::Release));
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

    /// Runs `work`, and attributes the flags of its inner locks to this hold.
    pub(crate) async fn observe_work<F: Future>(&self, work: F) -> F::Output {
        OBSERVED.scope(self.clone(), work).await
    }

    /// Returns `true` if the work may have returned because of a request to stop.
    pub(crate) fn is_interrupted(&self) -> bool {
        let Interruption { token_taken, told_to_stop, finished } = &self.state.interruption;
        let is_set = |flag: &AtomicBool| flag.load(Ordering::Acquire);
        let is_cancelled = is_set(token_taken) && self.state.stop_token().is_cancelled();
        (is_cancelled || is_set(told_to_stop)) && !is_set(finished)
    }
}
