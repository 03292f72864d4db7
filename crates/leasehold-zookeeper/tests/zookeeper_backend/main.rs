//! ZooKeeper-specific behaviour that the conformance suites cannot test, on real servers.

#![cfg(target_os = "linux")]

mod access;
mod batches;
mod clock_jumps;
mod closing;
mod costs;
mod current_answers;
mod deadlines;
mod defaults;
mod directories;
mod dns;
mod dual_stack;
#[cfg(feature = "sasl")]
mod enforced_sasl;
mod entries;
mod faults;
mod fixture;
mod groups;
mod handoff;
mod incompatible_server;
mod interop;
mod liveness;
mod polled_values;
mod polling;
mod prefix_watches;
mod register_costs;
mod registers;
mod request_log;
#[cfg(feature = "sasl")]
mod rolling_restart;
mod round_trips;
#[cfg(feature = "sasl")]
mod sasl_fixture;
#[cfg(feature = "sasl")]
mod sasl_watches;
mod saturation;
mod server_limits;
mod server_logs;
mod shared_client;
mod shared_cluster;
mod spawner;
mod stale_reads;
mod ticks;
