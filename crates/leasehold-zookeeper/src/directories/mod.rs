//! Decides when to create a queue's directory, and when to delete it.

pub(crate) mod created;
pub(crate) mod predictor;
pub(crate) mod sweeper;
