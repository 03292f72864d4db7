//! Building blocks that need nothing else in this crate, such as clocks, timeouts and wait lists.

pub(crate) mod acquire_timeout;
pub(crate) mod environment;
pub(crate) mod escape;
#[cfg(unix)]
pub mod file_lock;
pub(crate) mod job;
pub(crate) mod off_thread;
pub(crate) mod panic;
pub(crate) mod placeholder;
pub(crate) mod poll_hook;
pub(crate) mod sync;
pub(crate) mod wait_list;
pub(crate) mod withdrawals;
pub(crate) mod yielding;
