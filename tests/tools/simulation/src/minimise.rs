//! Makes the plan of a failing seed smaller.
//!
//! # Implementation
//!
//! Delta debugging removes halves, quarters and finally single items of a list, and keeps each plan
//! that still breaks the same promise.
//!
//! 1. Remove system faults, workers, steps and kinds of call faults. The seeded generator still
//!    picks the faulty calls, because removing a step renumbers the calls.
//! 2. List the faulty calls of the remaining run, and remove single faults.
//! 3. Repeat step 1.

use crate::plan::Plan;
use crate::run::{Outcome, run};

/// A smaller plan that breaks the same promise.
#[derive(Debug)]
pub struct Minimised {
    /// The plan.
    pub plan: Plan,
    /// The plan's outcome, with its log.
    pub outcome: Outcome,
    /// The number of runs used.
    pub runs: usize,
}

/// Minimises a failing plan within `budget` runs.
///
/// # Panics
/// If the plan breaks no promise.
pub fn minimise(plan: &Plan, budget: usize) -> Minimised {
    let outcome = run(plan, false);
    let promise = outcome.violations.first().expect("a promise is broken").promise.clone();
    let mut search = Search { plan: plan.clone(), outcome, promise, runs: 1, budget };
    search.leave_out_most();
    search.list_calls();
    search.leave_out_most();
    let outcome = run(&search.plan, true);
    Minimised { plan: search.plan, outcome, runs: search.runs + 1 }
}

struct Search {
    plan: Plan,
    outcome: Outcome,
    promise: String,
    runs: usize,
    budget: usize,
}

impl Search {
    /// Adopts `plan` if it breaks the same promise.
    fn accept_if_failing(&mut self, plan: Plan) -> bool {
        if self.runs >= self.budget {
            return false;
        }
        self.runs += 1;
        let outcome = run(&plan, false);
        let breaks = outcome.violations.iter().any(|violation| violation.promise == self.promise);
        if breaks {
            self.plan = plan;
            self.outcome = outcome;
        }
        breaks
    }

    fn leave_out_most(&mut self) {
        self.leave_out(|plan| &mut plan.scheduled_faults);
        self.leave_out(|plan| &mut plan.workers);
        for worker in 0..self.plan.workers.len() {
            self.leave_out(|plan| &mut plan.workers[worker].steps);
        }
        self.leave_out(|plan| &mut plan.calls.kinds);
        let mut calm = self.plan.clone();
        calm.settings.shuffle = 0;
        self.accept_if_failing(calm);
    }

    fn list_calls(&mut self) {
        let mut listed = self.plan.clone();
        listed.calls.only = Some(self.outcome.faulty_calls.clone());
        if !self.accept_if_failing(listed) {
            return;
        }
        let mut calls: Vec<u64> = self.plan.calls.only.iter().flatten().copied().collect();
        self.shrink(&mut calls, |plan, calls| plan.calls.only = Some(calls.iter().copied().collect()));
    }

    fn leave_out<T: Clone>(&mut self, of: impl Fn(&mut Plan) -> &mut Vec<T>) {
        let mut list = of(&mut self.plan).clone();
        self.shrink(&mut list, |plan, list| *of(plan) = list.to_vec());
    }

    /// Removes the items that the failure does not need.
    fn shrink<T: Clone>(&mut self, list: &mut Vec<T>, put: impl Fn(&mut Plan, &[T])) {
        let mut chunk = list.len();
        while chunk > 0 {
            let mut at = 0;
            while at < list.len() {
                let end = (at + chunk).min(list.len());
                let rest = [&list[..at], &list[end..]].concat();
                let mut plan = self.plan.clone();
                put(&mut plan, &rest);
                if self.accept_if_failing(plan) {
                    *list = rest;
                } else {
                    at = end;
                }
            }
            chunk /= 2;
        }
    }
}
