//! All histories of small queues under a rule: who holds, who waits for what, who is woken.
//!
//! A model of the engine and a service that is in order. Contenders come one by one, look, wait, are woken, are
//! granted, announce, change their mode and leave, in every order that is possible; a look shows the queue as it is. In
//! each state that is reached the holders must be compatible, and in each state in which nobody has anything to do,
//! whoever is entitled must hold.

use std::collections::HashSet;

use crate::contract::backend::WatchTarget;
use crate::contract::contenders::{AttemptId, AttemptIds, Contender, Contenders, Mode};
use crate::rules::{Decision, GrantRule};

/// A rule, and what is demanded of it.
pub(crate) struct Model {
    pub(crate) rule: &'static dyn GrantRule,
    /// Whether an entry of this mode is one of the recipe's. Others stand in the queue, silent, until they leave.
    pub(crate) is_own: fn(Mode) -> bool,
    /// Whether the entry at the index may hold, by the modes of all entries in order. Once it may, it may until it
    /// leaves.
    pub(crate) entitled: fn(&[Mode], usize) -> bool,
    /// Whether these may hold at once.
    pub(crate) compatible: fn(&[Mode]) -> bool,
    /// Whether an exclusive holder may turn shared.
    pub(crate) downgrades: bool,
    /// Whether a granted contender may forget its announcement, as one does that is frozen.
    pub(crate) announcements_get_lost: bool,
    /// How many waiters a leave may wake, by the modes of all entries in order and the index of the one that leaves.
    pub(crate) max_woken_by_withdrawal: fn(&[Mode], usize) -> usize,
}

/// All sequences of one to `longest` of these modes.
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

/// Where a contender stands.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum ContenderPhase {
    NotEnqueued,
    /// It has to look: it has just come, or was woken.
    Evaluating,
    Waiting(WaitTarget),
    Granted {
        announce: Option<Mode>,
    },
    /// It is none of the recipe's.
    Foreign,
    Withdrawn,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum WaitTarget {
    Queue,
    /// By index. The second says whether it looks again by itself.
    Entry(usize, bool),
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct ModelState {
    phases: Vec<ContenderPhase>,
    modes: Vec<Mode>,
}

impl Model {
    /// Goes through all histories in which contenders with these modes come in this order.
    pub(crate) fn explore(&self, modes: &[Mode]) {
        let ids = AttemptIds::new().expect("randomness");
        let attempts: Vec<_> = modes.iter().map(|_| ids.next()).collect();
        let start =
            ModelState { phases: vec![ContenderPhase::NotEnqueued; modes.len()], modes: modes.to_vec() };
        let (mut seen, mut open) = (HashSet::from([start.clone()]), vec![start]);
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
                assert!(!(self.entitled)(&modes, place), "{index} waits in vain: {state:?}");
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
                let other = attempts.iter().position(|other| *other == attempt).expect("one of these");
                assert!(other < index && mode == state.modes[other] && version.is_none(), "{state:?}");
                WaitTarget::Entry(other, hint)
            }
        };
        let mut state = state.clone();
        state.phases[index] = match decision {
            Decision::Granted { announce } => ContenderPhase::Granted { announce },
            Decision::WaitFor(target) => ContenderPhase::Waiting(of(target, false)),
            Decision::WaitOrPoll(target) => ContenderPhase::Waiting(of(target, true)),
            Decision::NotQueued | Decision::Refused(_) => panic!("{decision:?} for {index} in {state:?}"),
        };
        state
    }
}

impl ModelState {
    /// Who is in the queue, in order.
    fn queue(&self) -> Vec<usize> {
        let present = |index: &usize| {
            !matches!(self.phases[*index], ContenderPhase::NotEnqueued | ContenderPhase::Withdrawn)
        };
        (0..self.phases.len()).filter(present).collect()
    }

    /// Wakes those who wait for such a change; how many they were.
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

    /// The holder's entry has another mode now.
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
