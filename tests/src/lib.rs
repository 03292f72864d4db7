//! Helpers shared by the integration tests and their worker processes.

pub mod certificates;
mod fenced_file;
mod flock_checker;
mod zookeeper_snapshot;

pub use fenced_file::{FencedFile, Record};
pub use flock_checker::{FileConcurrencyCounter, FlockChecker, FlockGuard};
pub use zookeeper_snapshot::{PLAIN_SNAPSHOTS, set_counter};
