//! etcd-specific behaviour that the conformance suites cannot test, on real servers.

#![cfg(target_os = "linux")]

mod batches;
mod consistency;
mod costs;
mod dns;
mod faults;
mod fixture;
mod head_notify;
mod interop;
mod leases;
mod maintenance;
mod once_records;
mod overload;
mod prefix_watches;
mod registers;
mod replaced_leader;
mod restores;
mod reverse_proxy;
mod shared_cluster;
mod try_lock;
mod unresponsive_endpoint;
mod watches;
