//! Acquiring the lock that the command line specifies.
//!
//! The options specify a [`target`], which determines the kind of [`service`] to connect to and is
//! then turned into a [`request`]. The [`acquire_timeout`] covers both connecting and acquiring.

pub(crate) mod acquire_timeout;
pub(crate) mod mixed_kinds;
pub(crate) mod request;
pub(crate) mod service;
#[cfg(feature = "redis")]
pub(crate) mod single_key;
pub(crate) mod target;
