//! The memory service with injected faults, on paused time.

mod calls;
mod common;
mod cuts;
mod notifications;
mod restores;
mod sessions;
