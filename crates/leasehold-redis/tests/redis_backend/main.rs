//! Redis-specific behaviour that the conformance suites cannot test, on real servers.

#![cfg(target_os = "linux")]

mod access;
mod bad_data;
mod cleanup;
mod clock_jumps;
mod cluster;
mod costs;
mod data_loss;
mod dns;
mod fairness;
mod faults;
mod fixture;
mod late_replies;
mod operators;
mod predecessor;
mod prefix_watches;
mod quorum_lock;
mod redis_py;
mod registers;
mod replicas;
mod rotation;
mod scripts;
mod sentinel;
mod tls;
