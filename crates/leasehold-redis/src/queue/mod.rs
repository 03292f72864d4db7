//! The stored form of a queue: a range of the namespace's index.

pub(crate) mod codec;
pub(crate) mod keys;
pub(crate) mod reply;
