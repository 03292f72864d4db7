//! The quorum lock over memory services: on paused time where a time matters, on several threads where chance does.
//!
//! Over real servers it is tested in `redis_backend`.

mod acquire;
mod cancelling;
mod contending;
mod fixture;
mod losing;
mod maintenance;
