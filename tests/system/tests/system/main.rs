//! Scenarios with several services or processes, on real servers.
//!
//! `security` and `many_waiters` are separate programs, because they need the global subscriber and
//! the driver thread for themselves.

#![cfg(target_os = "linux")]

mod byte_sweep;
mod guarded_transactions;
mod minority_partition;
mod own_recipes;
mod processes;
mod recovery;
mod services;
mod work;
