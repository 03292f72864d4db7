//! The coordinator, and the operations that recipes are built from.

pub(crate) mod builder;
pub(crate) mod coordinator;
mod diagnostics;
pub(crate) mod foreign_path;
pub(crate) mod guard;
pub(crate) mod queue_watcher;
pub(crate) mod register_record;
pub(crate) mod register_write;
pub(crate) mod requests;
