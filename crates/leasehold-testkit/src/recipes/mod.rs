//! The conformance suites of all recipes except the mutex. They run on any backend.
//!
//! Each recipe has a module that describes its cases. A case is an async function that uses a
//! [`TestService`](crate::contract::TestService) and panics on failure.
//! [`conformance`](crate::conformance) runs the cases.
//!
//! The table in [`conformance`](crate::conformance#behaviours) lists the proven behaviours.

pub mod admin;
pub mod application;
pub mod bad_input;
pub mod barriers;
pub mod cohort;
mod common;
pub mod deletion;
pub mod double_barrier;
pub mod election;
pub mod group;
pub mod guards;
pub mod hold_limits;
pub mod multi_lock;
pub mod once;
pub mod partition;
pub mod reconciliation;
pub mod register;
pub mod rw_lock;
pub mod semaphore;
pub mod shared_guard;
pub mod single_flight;
mod table;

use crate::conformance::Case;
pub(crate) use table::table;

/// The suites by name.
pub static SUITES: [(&str, &[Case]); 20] = [
    ("admin", admin::CASES),
    ("application", application::CASES),
    ("bad_input", bad_input::CASES),
    ("barriers", barriers::CASES),
    ("cohort", cohort::CASES),
    ("deletion", deletion::CASES),
    ("double_barrier", double_barrier::CASES),
    ("election", election::CASES),
    ("group", group::CASES),
    ("guards", guards::CASES),
    ("hold_limits", hold_limits::CASES),
    ("multi_lock", multi_lock::CASES),
    ("once", once::CASES),
    ("partition", partition::CASES),
    ("reconciliation", reconciliation::CASES),
    ("register", register::CASES),
    ("rw_lock", rw_lock::CASES),
    ("semaphore", semaphore::CASES),
    ("shared_guard", shared_guard::CASES),
    ("single_flight", single_flight::CASES),
];
