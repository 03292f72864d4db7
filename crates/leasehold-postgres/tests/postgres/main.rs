//! The PostgreSQL backend against real servers: what the conformance suites, which know no service, cannot see.

// The test service's power over the service is for the conformance suite.
#[allow(dead_code)]
#[path = "../service/mod.rs"]
mod service;

mod advisory_lock;
mod connector;
mod manual_edits;
mod permissions;
