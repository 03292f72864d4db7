//! Helpers shared by the integration tests and their worker processes.

pub mod certificates;
pub mod contract;
mod fenced_file;
mod flock_checker;
mod waiting;
mod zookeeper_snapshot;

pub use fenced_file::{FencedFile, Record};
pub use flock_checker::{FileConcurrencyCounter, FlockChecker, FlockGuard};
pub use waiting::{spawn_lock, until, until_queued, until_within};
pub use zookeeper_snapshot::{PLAIN_SNAPSHOTS, set_counter};
