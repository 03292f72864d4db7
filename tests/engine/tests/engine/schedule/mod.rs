//! The schedule over long times and lost requests.
//!
//! The situations S1 to S15 come from public bug reports of schedulers. S11 and S16 need the
//! feature `cron`, and are tests of the crate `leasehold` and of the core.

mod changes;
mod listing;
mod races;
mod situations;
mod stuck;
mod world;
