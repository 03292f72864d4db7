//! Tools for testing a leasehold backend with real servers, network faults and crashing processes.
//!
//! * [`guide`] explains how to write a backend that passes the suites.
//! * [`conformance`] runs all suites from a single test file.
//! * [`contract`] tests the backend contract. [`mutex`] tests the mutex on any backend, and
//!   [`recipes`] tests the remaining recipes. [`operators`] tests failover, passwords and limits.
//! * [`services`] wraps real servers for use by the suites.
//! * [`servers`] starts etcd, Redis and ZooKeeper on free ports, as single servers or clusters of
//!   three. Tests can kill, restart and pause the servers.
//! * [`network`] runs each server in its own network namespace and drops packets between servers.
//! * [`proxy`] cuts, holds back, drops or delays the traffic between a client and a server.
//! * [`process`] runs worker processes that a test can kill or pause.
//! * [`interop`] records the tests that share locks with other client libraries.
//! * [`hooks`] changes the capabilities or the behaviour of a backend for a test.
//! * [`soon`] waits for an expected event, with a timeout.
//! * [`polls`] tests cancel safety by dropping a future after a given number of polls.
//!
//! The fixtures need Linux. The servers need the Debian packages `etcd-server`, `redis-server`,
//! `zookeeper` and `default-jre-headless`.

mod call_counter;
pub mod conformance;
pub mod contract;
mod fixture;
#[cfg(target_os = "linux")]
pub mod guide;
pub mod hooks;
pub mod interop;
pub mod mutex;
#[cfg(target_os = "linux")]
pub mod network;
#[cfg(target_os = "linux")]
pub mod operators;
pub mod polls;
#[cfg(target_os = "linux")]
pub mod process;
#[cfg(target_os = "linux")]
pub mod proxy;
pub mod recipes;
mod seeded_rng;
#[cfg(target_os = "linux")]
pub mod servers;
#[cfg(target_os = "linux")]
pub mod services;
#[cfg(target_os = "linux")]
mod signals;
mod test_timeout;

pub use seeded_rng::SeededRng;
pub use test_timeout::soon;
