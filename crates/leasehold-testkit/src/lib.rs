//! Conformance suites for a leasehold backend, and a proxy that injects network faults.
//!
//! * [`guide`] explains how to write a backend that passes the suites.
//! * [`conformance`] runs all suites from a single test file.
//! * [`contract`] tests the backend contract. [`mutex`] tests the mutex on any backend, and
//!   [`recipes`] tests the remaining recipes. [`operators`] tests failover, passwords and limits.
//!   [`costs`] tests how the traffic grows.
//! * [`proxy`] cuts, holds back, drops or delays the traffic between a client and a server.
//! * [`store_faults`] does the same for a store without a network.
//! * [`hooks`] changes the capabilities or the behaviour of a backend for a test.
//! * [`soon`] waits for an expected event, with a timeout. [`is_busy`] checks the outcome of a try.
//! * [`polls`] tests cancel safety by dropping a future after a given number of polls.
//!
//! The backend's tests start the servers. The proxy, `operators` and `costs` need Linux.

mod call_counter;
pub mod conformance;
pub mod contract;
#[cfg(target_os = "linux")]
pub mod costs;
mod fixture;
#[cfg(target_os = "linux")]
pub mod guide;
pub mod hooks;
pub mod mutex;
#[cfg(target_os = "linux")]
pub mod operators;
mod poll_switch;
pub mod polls;
#[cfg(target_os = "linux")]
mod ports;
#[cfg(target_os = "linux")]
pub mod proxy;
mod queue_hooks;
pub mod recipes;
mod seeded_rng;
pub mod store_faults;
mod test_timeout;
mod tries;

pub use poll_switch::PollSwitch;
#[cfg(target_os = "linux")]
pub use ports::Port;
pub use seeded_rng::SeededRng;
pub use test_timeout::{TEST_TIMEOUT, soon};
pub use tries::is_busy;
