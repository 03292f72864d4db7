//! A model checker that explores all histories of small queues under a rule.
//!
//! It models the engine and a fault-free service on which reads are never stale. Contenders
//! enqueue, read, wait, wake, get granted, change mode and withdraw in every possible order. The
//! holders must be compatible in every state, and in every idle state, all contenders that are
//! entitled to the lock must hold it.

use std::collections::HashSet;

use crate::contract::contenders::{AttemptId, AttemptIds, Contender, Contenders, Mode};
use crate::contract::queue::WatchTarget;
use crate::rules::{Decision, GrantRule};

/// A rule and its required properties.
pub(crate) struct Model {
    pub(crate) rule: &'static dyn GrantRule,
    /// Returns `true` if the mode belongs to the recipe. Foreign entries only enqueue and withdraw.
    pub(crate) is_own: fn(Mode) -> bool,
    /// Returns `true` if the entry at the given index may hold the lock, given all modes in queue
    /// order. An entry stays entitled until it withdraws.
    pub(crate) entitled: fn(&[Mode], usize) -> bool,
    /// Returns `true` if entries with these modes may hold the lock at the same time.
    pub(crate) compatible: fn(&[Mode]) -> bool,
    /// `true` if an exclusive holder may become shared.
    pub(crate) downgrades: bool,
    /// The number of sessions. Contenders are assigned to them round-robin.
    pub(crate) sessions: usize,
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
    /// The contender is in its session's wait list and must check whether it is the follower and
    /// can be granted.
    Observing,
    Waiting(WaitTarget),
    Granted,
    /// The entry does not belong to the recipe.
    Foreign,
    Withdrawn,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum WaitTarget {
    /// A change to the queue, for a wait list's follower.
    Queue,
    /// Its turn to follow the queue, for any other waiter in a wait list.
    Turn,
    /// A change to the entry with this index.
    Entry(usize),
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
                let is_new = seen.insert(next.clone());
                if is_new {
                    open.push(next);
                }
            }
        }
    }

    fn check(&self, state: &ModelState) {
        let holders: Vec<_> = (0..state.modes.len())
            .filter(|index| state.phases[*index] == ContenderPhase::Granted)
            .map(|index| state.modes[index])
            .collect();
        assert!((self.compatible)(&holders), "{state:?}");

        let busy =
            |phase: &ContenderPhase| matches!(phase, ContenderPhase::Evaluating | ContenderPhase::Observing);
        if state.phases.iter().any(busy) {
            return;
        }

        let queue = state.queue();
        let modes: Vec<_> = queue.iter().map(|index| state.modes[*index]).collect();
        for (place, index) in queue.iter().enumerate() {
            if matches!(state.phases[*index], ContenderPhase::Waiting(_)) {
                assert!(!(self.entitled)(&modes, place), "{index} is entitled but still waits: {state:?}");
            }
        }
    }

    fn successors(&self, state: &ModelState, attempts: &[AttemptId]) -> Vec<ModelState> {
        let mut next = Vec::new();
        let comes = state.phases.iter().position(|phase| *phase == ContenderPhase::NotEnqueued);
        if let Some(index) = comes {
            let mut state = state.clone();
            state.wake_after_change_of(index);
            let own = (self.is_own)(state.modes[index]);
            state.phases[index] = if own { ContenderPhase::Evaluating } else { ContenderPhase::Foreign };
            next.push(state);
        }

        for index in state.queue() {
            next.push(self.withdraw(state, index));
            match state.phases[index] {
                ContenderPhase::Evaluating => next.push(self.evaluate(state, index, attempts)),
                ContenderPhase::Observing => next.push(self.observe(state, index, attempts)),
                ContenderPhase::Granted => {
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
        let woken = state.wake_after_change_of(index);
        assert!(woken <= (self.max_woken_by_withdrawal)(&modes, place), "{index} woke {woken}: {state:?}");

        self.pass_turn(&mut state, index);
        state
    }

    /// Returns the rule's decision, which must agree with the independent definition.
    fn decide(&self, state: &ModelState, index: usize, attempts: &[AttemptId]) -> Decision {
        let queue = state.queue();
        let contender = |other: &usize| Contender {
            attempt: attempts[*other],
            position: *other as u64,
            mode: state.modes[*other],
        };
        let contenders: Contenders = queue.iter().map(contender).collect();
        let decision = self.rule.decide(&contenders, attempts[index]);

        let modes: Vec<_> = queue.iter().map(|index| state.modes[*index]).collect();
        let place = queue.iter().position(|other| *other == index).expect("it is in the queue");
        let is_entitled = (self.entitled)(&modes, place);
        assert_eq!(decision == Decision::Granted, is_entitled, "{decision:?} for {index} in {state:?}");
        decision
    }

    fn evaluate(&self, state: &ModelState, index: usize, attempts: &[AttemptId]) -> ModelState {
        let phase = match self.decide(state, index, attempts) {
            Decision::Granted => ContenderPhase::Granted,
            Decision::JoinWaitList => ContenderPhase::Observing,
            Decision::WaitFor(WatchTarget::Entry { attempt, mode, version: None }) => {
                let other = attempts.iter().position(|other| *other == attempt).expect("a known attempt");
                assert!(other < index && mode == state.modes[other], "{state:?}");
                ContenderPhase::Waiting(WaitTarget::Entry(other))
            }
            decision => panic!("{decision:?} for {index} in {state:?}"),
        };

        let mut state = state.clone();
        state.phases[index] = phase;
        state
    }

    /// Advances a waiter in a wait list after it has been woken.
    fn observe(&self, state: &ModelState, index: usize, attempts: &[AttemptId]) -> ModelState {
        let mut next = state.clone();
        if self.follower(state, index) != Some(index) {
            next.phases[index] = ContenderPhase::Waiting(WaitTarget::Turn);
        } else if self.decide(state, index, attempts) == Decision::JoinWaitList {
            next.phases[index] = ContenderPhase::Waiting(WaitTarget::Queue);
        } else {
            next.phases[index] = ContenderPhase::Evaluating;
            self.pass_turn(&mut next, index);
        }
        next
    }

    /// Returns the earliest waiter in the wait list for contender `index`'s session.
    fn follower(&self, state: &ModelState, index: usize) -> Option<usize> {
        let mut of_session = (index % self.sessions..state.phases.len()).step_by(self.sessions);
        of_session.find(|other| state.phases[*other].is_on_wait_list())
    }

    /// Wakes the new follower, after `index` has left its wait list.
    fn pass_turn(&self, state: &mut ModelState, index: usize) {
        if let Some(follower) = self.follower(state, index)
            && state.phases[follower] == ContenderPhase::Waiting(WaitTarget::Turn)
        {
            state.phases[follower] = ContenderPhase::Observing;
        }
    }
}

impl ContenderPhase {
    fn is_on_wait_list(self) -> bool {
        matches!(self, Self::Observing | Self::Waiting(WaitTarget::Queue | WaitTarget::Turn))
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

    /// Wakes the waiters that are watching the queue or the entry at `index`, and returns how many
    /// there were.
    fn wake_after_change_of(&mut self, index: usize) -> usize {
        let mut woken = 0;
        for phase in &mut self.phases {
            *phase = match *phase {
                ContenderPhase::Waiting(WaitTarget::Queue) => ContenderPhase::Observing,
                ContenderPhase::Waiting(WaitTarget::Entry(other)) if other == index => {
                    ContenderPhase::Evaluating
                }
                _ => continue,
            };
            woken += 1;
        }
        woken
    }

    /// Returns the state after a holder changes its mode.
    fn with_mode(&self, index: usize, mode: Mode) -> Self {
        let mut state = self.clone();
        state.modes[index] = mode;
        state.wake_after_change_of(index);
        state
    }
}
