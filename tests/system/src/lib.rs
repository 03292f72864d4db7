//! Checks that the tests in `tests/system/processes` share with their worker processes.

mod fenced_file;
mod flock_checker;

pub use fenced_file::{FencedFile, Record};
pub use flock_checker::{FileConcurrencyCounter, FlockChecker, FlockGuard};
