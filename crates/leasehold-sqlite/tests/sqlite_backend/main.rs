//! The behaviour that is specific to a file: dead processes, clocks, permissions and bad input.
//!
//! Some tests mount file systems or change users, so they need root.

#![cfg(target_os = "linux")]

mod bad_files;
mod capabilities;
mod costs;
mod disks;
mod fixture;
mod permissions;
mod processes;
mod register_batches;
mod replaced_files;
