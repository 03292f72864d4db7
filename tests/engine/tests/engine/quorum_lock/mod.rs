//! The quorum lock over memory services. Timing tests use paused time, and race tests use threads.
//!
//! `redis_backend` has the tests with real servers.

mod acquire;
mod cancellation;
mod contention;
mod fixture;
mod loss;
mod maintenance;
