//! The traits that a backend implements, and the values that pass through them. This layer also has
//! the code that backends share to meet the contract, such as the renewal loop.
//!
//! The contract's numbered clauses are in [`backend`], [`session`] and [`queue`].

pub(crate) mod backend;
pub(crate) mod backend_error;
pub(crate) mod batch;
pub(crate) mod client_layout;
mod contender_index;
pub(crate) mod contenders;
pub(crate) mod fencing_token;
pub(crate) mod format;
pub(crate) mod hold_condition;
pub(crate) mod holder_info;
pub(crate) mod key_path;
pub(crate) mod loss;
pub(crate) mod path_cache;
pub(crate) mod queue;
pub(crate) mod recipe;
pub(crate) mod register_feed;
pub(crate) mod register_scan;
pub(crate) mod register_stamps;
pub(crate) mod renewal;
mod renewal_record;
pub(crate) mod server_report;
pub(crate) mod session;
pub(crate) mod session_deadline;
