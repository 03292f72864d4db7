//! The locks and other recipes. See `README.md` in this folder for how to add one.

pub(crate) mod barrier;
pub(crate) mod composite;
pub(crate) mod counter;
pub(crate) mod double_barrier;
pub(crate) mod election;
pub(crate) mod group;
pub(crate) mod into_value;
pub(crate) mod latch;
pub(crate) mod multi_lock;
pub(crate) mod mutex;
pub(crate) mod once;
mod participant;
pub(crate) mod partition;
pub(crate) mod quorum_lock;
pub(crate) mod register;
pub(crate) mod rw_lock;
pub(crate) mod schedule;
pub(crate) mod semaphore;
pub(crate) mod single_flight;
pub(crate) mod transfer;

// rustdoc lists methods in the order of their modules, and `Mutex::cohort` belongs at the end.
pub(crate) mod cohort;
