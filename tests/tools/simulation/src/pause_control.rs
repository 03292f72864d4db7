//! Pauses a simulated process.
//!
//! # Implementation
//!
//! 1. Every poll of a process's tasks (workers, coordinator and sessions) passes the same hook.
//! 2. During a pause, the hook stores the tasks' wakers. `resume` wakes them.
//! 3. Otherwise, the hook randomly moves some tasks behind the other ready ones, which makes the
//!    task order depend on the seed as well as on the order of wake-ups.

use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use leasehold_core::backend::PollHook;
use leasehold_core::backend::sync::Mutex;
use leasehold_testkit::SeededRng;

/// Pauses and resumes one process.
#[derive(Clone)]
pub(crate) struct PauseControl(Arc<Shared>);

struct Shared {
    rng: SeededRng,
    shuffle: u64,
    state: Mutex<PauseState>,
}

#[derive(Default)]
struct PauseState {
    /// The number of overlapping pauses.
    pause_count: usize,
    waiting: Vec<Waker>,
}

impl PauseControl {
    /// Creates the control of a running process.
    pub(crate) fn new(rng: SeededRng, shuffle: u64) -> Self {
        Self(Arc::new(Shared { rng, shuffle, state: Mutex::default() }))
    }

    /// Returns the hook for the process's tasks.
    pub(crate) fn poll_hook(&self) -> PollHook {
        let shared = Arc::clone(&self.0);
        PollHook::new(move |context| shared.poll_running(context))
    }

    /// Blocks all tasks until every pause is resumed.
    pub(crate) fn pause(&self) {
        self.0.state.lock().pause_count += 1;
    }

    /// Undoes one call to [`PauseControl::pause`].
    pub(crate) fn resume(&self) {
        let waiting = {
            let mut state = self.0.state.lock();
            state.pause_count = state.pause_count.saturating_sub(1);
            if state.pause_count > 0 { Vec::new() } else { std::mem::take(&mut state.waiting) }
        };
        waiting.into_iter().for_each(Waker::wake);
    }

    pub(crate) fn is_running(&self) -> bool {
        self.0.state.lock().pause_count == 0
    }
}

impl Shared {
    fn poll_running(&self, context: &mut Context<'_>) -> Poll<()> {
        {
            let mut state = self.state.lock();
            if state.pause_count > 0 {
                if !state.waiting.iter().any(|waker| waker.will_wake(context.waker())) {
                    state.waiting.push(context.waker().clone());
                }
                return Poll::Pending;
            }
        }
        if self.shuffle > 0 && self.rng.chance(self.shuffle) {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        Poll::Ready(())
    }
}
