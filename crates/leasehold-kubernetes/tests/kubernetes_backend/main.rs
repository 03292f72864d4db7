//! The behaviour that is specific to Kubernetes, on a real API server.

#![cfg(target_os = "linux")]

mod access;
mod connections;
mod costs;
mod deployment;
mod expiry;
mod external_edits;
mod failing_log;
mod fixture;
mod guarded_writes;
mod kubeconfig;
mod lost_events;
mod prefix_watches;
mod reverse_proxy;
