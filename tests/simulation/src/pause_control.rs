//! Pauses a simulated process.
//!
//! # Implementation
//!
//! Every task of a process passes one poll hook at each of its polls: its workers, its coordinator's and its sessions'. While paused, it keeps the wakers
//! of those who came, and wakes them on resume. While running, it sends some away all the same, to be polled after the others that are ready: so
//! the order in which tasks run is a matter of the seed, and not of who was woken first.

use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use leasehold_core::PollHook;
use leasehold_core::sync::Mutex;

use crate::seeded_rng::SeededRng;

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
    /// How many shut it at the moment.
    pause_count: usize,
    waiting: Vec<Waker>,
}

impl PauseControl {
    /// An open one.
    pub(crate) fn new(rng: SeededRng, shuffle: u64) -> Self {
        Self(Arc::new(Shared { rng, shuffle, state: Mutex::default() }))
    }

    /// What tasks pass.
    pub(crate) fn poll_hook(&self) -> PollHook {
        let shared = Arc::clone(&self.0);
        PollHook::new(move |context| shared.poll_running(context))
    }

    /// Lets nobody pass until it was opened as often.
    pub(crate) fn pause(&self) {
        self.0.state.lock().pause_count += 1;
    }

    /// Takes one [`PauseControl::pause`] back.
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
