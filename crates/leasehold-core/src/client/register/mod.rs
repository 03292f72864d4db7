//! The operations on registers, as methods of [`KeyHandle`](super::key_handle::KeyHandle).
//!
//! [`record`] defines the stored content, and [`requests`] sends single requests. The other modules
//! build on these two, and recover from lost replies and repeated requests.

pub(crate) mod create;
mod delete;
pub(crate) mod follower;
pub(crate) mod mirror;
pub(crate) mod record;
mod refusal;
mod requests;
pub(crate) mod wait;
pub(crate) mod write;
