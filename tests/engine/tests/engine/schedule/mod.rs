//! Schedules over long periods and with lost requests.
//!
//! Scenarios S1 to S15 come from public bug reports about schedulers. S11 and S16 need the `cron`
//! feature and are tested in the `leasehold` and core crates.

mod changes;
mod data_loss;
mod fixture;
mod listing;
mod races;
mod scenarios;
mod stuck;
