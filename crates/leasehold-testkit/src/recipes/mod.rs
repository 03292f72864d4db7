//! The conformance suites that test every recipe other than the mutex, on any backend.
//!
//! Each case is an async function that uses a [`TestService`](crate::contract::TestService) and
//! panics on failure. Use the [`conformance`](crate::conformance) module to run them.
//!
//! The table in [`conformance`](crate::conformance#behaviours) lists the behaviours that the cases
//! verify. For more detail, see the source of each recipe's suite.

mod admin;
#[doc(hidden)]
pub mod application;
mod bad_input;
mod barriers;
#[doc(hidden)]
pub mod blocked_driver;
mod cohort;
mod deletion;
mod double_barrier;
mod election;
mod error_propagation;
mod group;
#[doc(hidden)]
pub mod guards;
mod helpers;
mod hold_limits;
mod loops;
mod multi_lock;
mod once;
mod partition;
mod reconciliation;
mod register;
mod rw_lock;
mod schedule;
mod semaphore;
mod shared_guard;
mod single_flight;
mod table;

use crate::conformance::Case;
pub(crate) use table::table;

/// The suites by name.
pub(crate) static SUITES: [(&str, &[Case]); 24] = [
    ("admin", admin::CASES),
    ("application", application::CASES),
    ("bad_input", bad_input::CASES),
    ("barriers", barriers::CASES),
    ("blocked_driver", blocked_driver::CASES),
    ("cohort", cohort::CASES),
    ("deletion", deletion::CASES),
    ("double_barrier", double_barrier::CASES),
    ("election", election::CASES),
    ("group", group::CASES),
    ("guards", guards::CASES),
    ("hold_limits", hold_limits::CASES),
    ("loops", loops::CASES),
    ("multi_lock", multi_lock::CASES),
    ("once", once::CASES),
    ("partition", partition::CASES),
    ("error_propagation", error_propagation::CASES),
    ("reconciliation", reconciliation::CASES),
    ("register", register::CASES),
    ("rw_lock", rw_lock::CASES),
    ("schedule", schedule::CASES),
    ("semaphore", semaphore::CASES),
    ("shared_guard", shared_guard::CASES),
    ("single_flight", single_flight::CASES),
];
