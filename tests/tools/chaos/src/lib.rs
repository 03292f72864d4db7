//! Chaos tests with real clusters and real faults.
//!
//! A [run](run::run) starts the servers of a service, a [resource] process that checks fencing
//! tokens, and [worker processes](worker) with their own proxies. The workers acquire locks, access
//! the resource and release the locks. A seeded [nemesis] pauses and kills workers and servers,
//! breaks connections, and removes sessions and entries.
//!
//! The processes and the service's [event log](event_log) record a history with a shared clock. At
//! the end, all faults are healed and the workers stop contending. Every session must then be able
//! to acquire every lock. The workers shut down, and the history checker gives the [verdict].
//!
//! Most scenarios keep pausing workers beyond their TTL, so sessions keep expiring. A run fails on
//! any violation, if too few sessions expired, or if the fence rejected nothing although the faults
//! required it.

mod availability;
pub mod event_log;
pub mod leak_monitor;
pub mod nemesis;
mod operator;
pub mod page;
mod progress;
pub mod resource;
pub mod run;
pub mod scenario;
pub mod service;
pub mod verdict;
pub mod worker;
pub mod worker_pool;
