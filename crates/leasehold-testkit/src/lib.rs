//! Conformance suites and network fault injection for testing leasehold backends.
//!
//! If you are writing a backend, start with the [`guide`], which explains how to pass the
//! conformance suites. The [`conformance`] module runs all of these suites from a single test file:
//!
//! * [`contract`] tests the backend contract.
//! * [`mutex`] and [`recipes`] test the mutex and the other recipes on top of your backend.
//! * [`operators`] tests failover, passwords and service limits.
//! * [`costs`] tests how network traffic scales.
//!
//! The crate also provides tools for writing your own tests:
//!
//! * [`proxy`] cuts, holds back, drops or delays the traffic between a client and a server.
//! * [`store_faults`] simulates network faults for a store that doesn't use the network.
//! * [`hooks`] lets a test change a backend's capabilities or behaviour.
//! * [`soon`] waits for an expected event, with a timeout.
//! * [`is_busy`] checks the result of a call such as `try_lock`.
//! * [`polls`] tests cancel safety by dropping a future after a given number of polls.
//!
//! Your tests are responsible for starting any servers they need. The proxy and the `operators` and
//! `costs` suites are only available on Linux.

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
#[doc(hidden)]
pub mod queue_hooks;
pub mod recipes;
mod seeded_rng;
pub mod store_faults;
mod test_timeout;
mod try_lock;

pub use poll_switch::PollSwitch;
#[cfg(target_os = "linux")]
pub use ports::Port;
pub use seeded_rng::SeededRng;
pub use test_timeout::{TEST_TIMEOUT, soon};
pub use try_lock::is_busy;
