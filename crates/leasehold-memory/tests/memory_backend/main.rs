//! The memory service with injected faults, on paused time.

mod calls;
mod fixture;
mod notifications;
mod outages;
#[cfg(target_os = "linux")]
mod partition_size;
mod restores;
mod sessions;
