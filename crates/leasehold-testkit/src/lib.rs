//! What certifies a backend of leasehold: real servers, faults between client and server, processes that die.
//!
//! * [`guide`] says how to write a backend, from the first line to a green suite;
//! * [`conformance`] runs all suites from one test file;
//! * [`contract`] is the conformance suite of a backend, [`mutex`] that of the mutex over any backend, [`recipes`]
//!   those of all the other recipes;
//! * [`services`] are real servers as the suites need them;
//! * [`servers`] starts etcd, Redis and ZooKeeper, alone or as three, on free ports, and kills, restarts and pauses them;
//! * [`network`] runs the servers of a cluster in network namespaces of their own, between which packets can be dropped;
//! * [`proxy`] stands between a client and a server and cuts, holds back, swallows and delays;
//! * [`process`] runs worker processes that are killed and paused;
//! * [`interop`] records which other programs' clients the locks were shared with;
//! * [`hooks`] changes what a backend promises or does, for one test;
//! * [`soon`] waits for an event that must come;
//! * [`polls`] drops a future after each of many numbers of polls.
//!
//! The fixtures need Linux and, for the servers, the Debian packages `etcd-server`, `redis-server`, `zookeeper` and
//! `default-jre-headless`.

#[cfg(target_os = "linux")]
mod base64;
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
pub mod polls;
#[cfg(target_os = "linux")]
pub mod process;
#[cfg(target_os = "linux")]
pub mod proxy;
pub mod recipes;
#[cfg(target_os = "linux")]
pub mod servers;
#[cfg(target_os = "linux")]
pub mod services;
#[cfg(target_os = "linux")]
mod signals;
mod test_timeout;

pub use test_timeout::soon;
