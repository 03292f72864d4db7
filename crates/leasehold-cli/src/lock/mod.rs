//! The way from the command line to a lock.
//!
//! The options name a [`target`]. The target selects the kind of [`service`] to connect to, and
//! becomes a [`request`]. The [`acquire_timeout`] limits both connecting and acquiring.

pub(crate) mod acquire_timeout;
pub(crate) mod request;
pub(crate) mod service;
#[cfg(feature = "redis")]
pub(crate) mod single_key;
pub(crate) mod target;
