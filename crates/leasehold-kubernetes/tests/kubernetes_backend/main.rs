//! The behaviour that is specific to Kubernetes, on a real API server.

#![cfg(target_os = "linux")]

mod connections;
mod costs;
mod deployment;
mod edits;
mod expiry;
mod failing_log;
mod guarded_writes;
mod refusals;
mod reverse_proxy;
mod support;
