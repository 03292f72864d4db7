//! Deterministic simulation of the engine and the recipes.
//!
//! Each seed defines a simulation of several processes, each with a coordinator on a shared memory
//! service. The processes lock, lead, count and wait. Meanwhile calls fail, connections break,
//! processes pause and crash, and the service loses data.
//!
//! The library code is the same as in applications. The simulation controls time, scheduling and
//! randomness, so a seed always gives the same run. Invariants are checked during the run, and in
//! its history afterwards.
//!
//! Three faults break the backend contract:
//!
//! - The service acknowledges renewals without applying them. Holds may then overlap, so the run
//!   expects only the resource's fence to separate them.
//! - The service forgets its last writes, and late replies may still confirm them. Only the holds
//!   of the affected entries may then overlap with other holds.
//! - A process gets no more notifications. The process may then detect a forced removal late.
//!
//! In every run, a session must catch up with the service within one TTL.

mod applications;
mod calls;
mod cancellation;
mod convergence;
mod fleets;
mod hold_ends;
mod holder;
mod injector;
mod ledger;
mod log;
mod minimise;
mod mutual_exclusion;
mod nemesis;
mod outages;
mod pause_control;
mod plan;
mod process;
mod recipes;
mod resource;
mod restore;
mod run;
mod schedules;
mod simulation;
mod step;
mod system_fault;
mod verdict;
mod worker;

pub use applications::run_application;
pub use cancellation::{CancellationReport, enumerate_a_leak, enumerate_cancellations};
pub use fleets::run_fleet;
pub use log::{Counts, Violation};
pub use minimise::{Minimised, minimise};
pub use plan::Plan;
pub use run::{DETERMINISTIC, Outcome, run};
pub use schedules::run_schedule;
