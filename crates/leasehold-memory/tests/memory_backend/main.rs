//! The memory service with injected faults, on paused time.

mod calls;
mod common;
mod cuts;
mod notifications;
#[cfg(target_os = "linux")]
mod partition_size;
mod restores;
mod sessions;
