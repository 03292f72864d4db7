//! Helpers shared by the integration tests and their worker processes.

pub mod backup;
pub mod certificates;
pub mod contract;
mod fenced_file;
mod flock_checker;
pub mod names;
mod peers;
mod waiting;
mod zookeeper_snapshot;

pub use fenced_file::{FencedFile, Record};
pub use flock_checker::{FileConcurrencyCounter, FlockChecker, FlockGuard};
pub use peers::{build_peer, request};
pub use waiting::{spawn_lock, until, until_queued, until_within};
pub use zookeeper_snapshot::{PLAIN_SNAPSHOTS, set_counter};

/// Generates a module with a test for each case. The test calls the case with `argument`.
#[macro_export]
macro_rules! test_module {
    ($module:ident, $argument:expr, $($case:ident)+) => {
        mod $module {
            $(
                #[tokio::test]
                async fn $case() {
                    super::$case($argument).await;
                }
            )+
        }
    };
}
