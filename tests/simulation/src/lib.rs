//! Deterministic simulation of the engine and the recipes.
//!
//! One seed is one simulation: some processes, each a coordinator over one memory service, that lock, lead, count and wait while
//! calls fail, connections break, processes stop and die, and the service forgets. The code is that which applications run; time, order and
//! chance are the simulation's, so that a seed goes the same way each time. What must hold is looked at while it runs, and in its history afterwards.
//!
//! All faults but one keep what the contract of a backend promises. The one is a service that acknowledges renewals and does not carry them out:
//! then two may believe, and only the fence at the resource keeps them apart; so the run expects no more than that.

mod calls;
mod cancellation;
mod disturbance;
mod hold_ends;
mod holder;
mod log;
mod minimise;
mod mutual_exclusion;
mod pause_control;
mod plan;
mod process;
mod recipes;
mod resource;
mod run;
mod seeded_rng;
mod simulation;
mod step;
mod verdict;
mod worker;

pub use cancellation::{CancellationReport, enumerate_a_leak, enumerate_cancellations};
pub use log::{Counts, Violation};
pub use minimise::{Minimised, minimise};
pub use plan::Plan;
pub use run::{DETERMINISTIC, Outcome, run};
