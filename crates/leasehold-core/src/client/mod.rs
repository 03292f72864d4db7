//! The coordinator, and the guards, requests, watchers and loops that recipes share.

mod batch;
pub(crate) mod builder;
pub(crate) mod coordinator;
mod diagnostics;
pub(crate) mod flights;
pub(crate) mod foreign_path;
pub(crate) mod guard;
pub(crate) mod held_guard;
pub(crate) mod key_handle;
pub(crate) mod local_leaders;
pub(crate) mod lock;
pub(crate) mod queue_watcher;
pub(crate) mod register;
pub(crate) mod requests;
#[cfg(feature = "signal")]
pub(crate) mod signal;
mod update_turns;
pub(crate) mod work;
pub(crate) mod work_loop;
