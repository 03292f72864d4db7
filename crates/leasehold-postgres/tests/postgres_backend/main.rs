//! PostgreSQL-specific tests against real servers, beyond the conformance suites.

#![cfg(target_os = "linux")]

// Only the conformance suites use the test service's fault injection.
#[allow(dead_code)]
#[path = "../service/mod.rs"]
mod service;

mod advisory_lock;
mod atomicity;
mod cleanup;
mod connection_limit;
mod connector;
mod contention;
mod costs;
mod crashes;
mod failover;
mod fence;
mod fixture;
mod logical_replication;
mod manual_edits;
mod permissions;
mod pooler;
mod prefix_watches;
mod promotion;
mod replaced_primary;
mod restores;
mod schema;
mod standby;
