//! The etcd backend against real servers: what the conformance suites, which know no service, cannot see.

#![cfg(target_os = "linux")]

mod batches;
mod costs;
mod faults;
mod fixture;
mod head_notify;
mod operators;
