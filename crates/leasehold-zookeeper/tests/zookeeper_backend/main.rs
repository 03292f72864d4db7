//! ZooKeeper-specific behaviour that the conformance suites cannot test, on real servers.

#![cfg(target_os = "linux")]

mod access;
mod clock_jumps;
mod costs;
mod deadlines;
mod defaults;
mod dual_stack;
mod entries;
mod evidence;
mod faults;
mod fixture;
mod groups;
mod guest;
mod handoff;
mod interop;
mod liveness;
mod look_alike;
mod names;
mod operators;
mod polling;
mod register_costs;
mod registers;
mod request_log;
mod round_trips;
mod saturation;
mod shared_client;
mod spawner;
mod stale_reads;
