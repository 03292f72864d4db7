//! PostgreSQL-specific tests against real servers, beyond the conformance suites.

// Only the conformance suites use the test service's fault injection.
#[allow(dead_code)]
#[path = "../service/mod.rs"]
mod service;

mod advisory_lock;
mod connector;
mod failover;
mod manual_edits;
mod permissions;
