//! Clocks, random numbers, timeouts and other tools that know nothing of locks.

pub(crate) mod acquire_timeout;
pub(crate) mod environment;
pub(crate) mod poll_hook;
pub mod sync;
