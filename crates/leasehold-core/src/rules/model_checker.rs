//! A model checker that explores all histories of small queues under a rule.
//!
//! It models the engine and a fault-free service. Contenders enqueue, read, wait, wake, get
//! granted, announce, change mode and withdraw, in every possible order. Reads are never stale. In
//! every state, the holders must be compatible. In every idle state, all entitled contenders must
//! hold.

use std::collections::HashSet;

use crate::contract::contenders::{AttemptId, AttemptIds, Contender, Contenders, Mode};
use crate::contract::queue::WatchTarget;
use crate::rules::{Decision, GrantRule};

/// A rule and its required properties.
pub(crate) struct Model {
    pub(crate) rule: &'static dyn GrantRule,
    /// Returns `true` if the mode belongs to the recipe. Foreign entries only enqueue and withdraw.
    pub(crate) is_own: fn(Mode) -> bool,
    /// Returns `true` if the entry at the index may hold, given all modes in order. An entry stays
    /// entitled until it withdraws.
    pub(crate) entitled: fn(&[Mode], usize) -> bool,
    /// Returns `true` if these modes may hold concurrently.
    pub(crate) compatible: fn(&[Mode]) -> bool,
    /// `true` if an exclusive holder may become shared.
    pub(crate) downgrades: bool,
    /// `true` if a granted contender may skip its announcement, like a frozen process.
    pub(crate) announcements_get_lost: bool,
    /// Returns the maximum number of wake-ups when the entry at the index withdraws.
    pub(crate) max_woken_by_withdrawal: fn(&[Mode], usize) -> usize,
}

/// Returns all sequences of these modes with a length from 1 to `longest`.
pub(crate) fn queues_of(modes: &[Mode], longest: usize) -> Vec<Vec<Mode>> {
    let mut all: Vec<Vec<Mode>> = Vec::new();
    let mut last = vec![Vec::new()];
    for _ in 0..longest {
        let longer = last.iter().flat_map(|queue: &Vec<Mode>| {
            modes.iter().map(move |mode| queue.iter().copied().chain([*mode]).collect::<Vec<_>>())
        });
        last = longer.collect();
        all.extend(last.iter().cloned());
    }
    all
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum ContenderPhase {
    NotEnqueued,
    /// The contender has just enqueued or woken, and must read the queue.
    Evaluating,
    Waiting(WaitTarget),
    Granted {
        announce: Option<Mode>,
    },
    /// The entry does not belong to the recipe.
    Foreign,
    Withdrawn,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum WaitTarget {
    Queue,
    /// The entry's index, and `true` if the waiter also polls.
    Entry(usize, bool),
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct ModelState {
    phases: Vec<ContenderPhase>,
    modes: Vec<Mode>,
}

impl Model {
    /// Explores all histories in which contenders with these modes enqueue in this order.
    pub(crate) fn explore(&self, modes: &[Mode]) {
        let ids = AttemptIds::new().expect("randomness");
        let attempts: Vec<_> = modes.iter().map(|_| ids.next()).collect();
        let start =
            ModelState { phases: vec![ContenderPhase::NotEnqueued; modes.len()], modes: modes.to_vec() };
        let mut seen = HashSet::from([start.clone()]);
        let mut open = vec![start];
        while let Some(state) = open.pop() {
            self.check(&state);
            for next in self.successors(&state, &attempts) {
                if seen.insert(next.clone()) {
                    open.push(next);
                }
            }
        }
    }

    fn check(&self, state: &ModelState) {
        let holders: Vec<_> = (0..state.modes.len())
            .filter(|index| matches!(state.phases[*index], ContenderPhase::Granted { .. }))
            .map(|index| state.modes[index])
            .collect();
        assert!((self.compatible)(&holders), "{state:?}");
        let busy = |phase: &ContenderPhase| {
            matches!(phase, ContenderPhase::Evaluating | ContenderPhase::Granted { announce: Some(_) })
        };
        if state.phases.iter().any(busy) {
            return;
        }
        let queue = state.queue();
        let modes: Vec<_> = queue.iter().map(|index| state.modes[*index]).collect();
        for (place, index) in queue.iter().enumerate() {
            let polls = matches!(state.phases[*index], ContenderPhase::Waiting(WaitTarget::Entry(_, true)));
            let excused = self.announcements_get_lost && polls;
            if matches!(state.phases[*index], ContenderPhase::Waiting(_)) && !excused {
                assert!(!(self.entitled)(&modes, place), "{index} is entitled but still waits: {state:?}");
            }
        }
    }

    fn successors(&self, state: &ModelState, attempts: &[AttemptId]) -> Vec<ModelState> {
        let mut next = Vec::new();
        let comes = state.phases.iter().position(|phase| *phase == ContenderPhase::NotEnqueued);
        if let Some(index) = comes {
            let mut state = state.clone();
            state.wake(|on| on == WaitTarget::Queue);
            let own = (self.is_own)(state.modes[index]);
            state.phases[index] = if own { ContenderPhase::Evaluating } else { ContenderPhase::Foreign };
            next.push(state);
        }
        for index in state.queue() {
            next.push(self.withdraw(state, index));
            match state.phases[index] {
                ContenderPhase::Evaluating => next.push(self.evaluate(state, index, attempts)),
                ContenderPhase::Granted { announce } => {
                    if let Some(mode) = announce {
                        next.push(state.with_mode(index, mode));
                        if self.announcements_get_lost {
                            let mut frozen = state.clone();
                            frozen.phases[index] = ContenderPhase::Granted { announce: None };
                            next.push(frozen);
                        }
                    }
                    if self.downgrades && state.modes[index] == Mode::Exclusive {
                        next.push(state.with_mode(index, Mode::Shared));
                    }
                }
                ContenderPhase::NotEnqueued
                | ContenderPhase::Waiting(_)
                | ContenderPhase::Foreign
                | ContenderPhase::Withdrawn => {}
            }
        }
        next
    }

    fn withdraw(&self, state: &ModelState, index: usize) -> ModelState {
        let queue = state.queue();
        let modes: Vec<_> = queue.iter().map(|index| state.modes[*index]).collect();
        let place = queue.iter().position(|other| *other == index).expect("it is in the queue");
        let mut state = state.clone();
        state.phases[index] = ContenderPhase::Withdrawn;
        let woken = state.wake(|on| {
            on == WaitTarget::Queue || matches!(on, WaitTarget::Entry(other, _) if other == index)
        });
        assert!(woken <= (self.max_woken_by_withdrawal)(&modes, place), "{index} woke {woken}: {state:?}");
        state
    }

    fn evaluate(&self, state: &ModelState, index: usize, attempts: &[AttemptId]) -> ModelState {
        const REVISION: u64 = 7;
        let queue = state.queue();
        let mut contenders: Contenders = queue
            .iter()
            .map(|other| Contender {
                attempt: attempts[*other],
                position: *other as u64,
                mode: state.modes[*other],
            })
            .collect();
        contenders.set_revision(REVISION);
        let modes: Vec<_> = queue.iter().map(|index| state.modes[*index]).collect();
        let place = queue.iter().position(|other| *other == index).expect("it is in the queue");
        let decision = self.rule.decide(&contenders, attempts[index]);
        let granted = matches!(decision, Decision::Granted { .. });
        assert_eq!(granted, (self.entitled)(&modes, place), "{decision:?} for {index} in {state:?}");
        let of = |target: WatchTarget, hint: bool| match target {
            WatchTarget::Queue { revision } => {
                assert_eq!(revision, REVISION);
                WaitTarget::Queue
            }
            WatchTarget::Entry { attempt, mode, version } => {
                let other = attempts.iter().position(|other| *other == attempt).expect("a known attempt");
                assert!(other < index && mode == state.modes[other] && version.is_none(), "{state:?}");
                WaitTarget::Entry(other, hint)
            }
        };
        let mut state = state.clone();
        state.phases[index] = match decision {
            Decision::Granted { announce } => ContenderPhase::Granted { announce },
            Decision::WaitFor(target) => ContenderPhase::Waiting(of(target, false)),
            Decision::WaitOrPoll(target) => ContenderPhase::Waiting(of(target, true)),
            Decision::NotQueued => panic!("{decision:?} for {index} in {state:?}"),
        };
        state
    }
}

impl ModelState {
    /// Returns the indices of the queued contenders, in order.
    fn queue(&self) -> Vec<usize> {
        let present = |index: &usize| {
            !matches!(self.phases[*index], ContenderPhase::NotEnqueued | ContenderPhase::Withdrawn)
        };
        (0..self.phases.len()).filter(present).collect()
    }

    /// Wakes the waiters with a matching target, and returns their number.
    fn wake(&mut self, concerns: impl Fn(WaitTarget) -> bool) -> usize {
        let mut woken = 0;
        for phase in &mut self.phases {
            if matches!(phase, ContenderPhase::Waiting(on) if concerns(*on)) {
                *phase = ContenderPhase::Evaluating;
                woken += 1;
            }
        }
        woken
    }

    /// Returns the state after a holder changes its mode.
    fn with_mode(&self, index: usize, mode: Mode) -> Self {
        let mut state = self.clone();
        state.modes[index] = mode;
        state.phases[index] = ContenderPhase::Granted { announce: None };
        state.wake(|on| {
            on == WaitTarget::Queue || matches!(on, WaitTarget::Entry(other, _) if other == index)
        });
        state
    }
}
