//! etcd-specific behaviour that the conformance suites cannot test, on real servers.

#![cfg(target_os = "linux")]

mod batches;
mod consistency;
mod costs;
mod faults;
mod fixture;
mod guest;
mod head_notify;
mod interop;
mod leases;
mod names;
mod operators;
mod overload;
mod records;
mod registers;
mod restores;
mod reverse_proxy;
mod silent_endpoint;
mod tries;
mod watches;
