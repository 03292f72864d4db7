//! The subcommands.

pub(crate) mod ask;
pub(crate) mod completions;
pub(crate) mod doctor;
pub(crate) mod elect;
pub(crate) mod force_release;
pub(crate) mod forget;
pub(crate) mod history;
pub(crate) mod leader;
pub(crate) mod ls;
pub(crate) mod man;
pub(crate) mod once;
pub(crate) mod run;
#[cfg(feature = "postgres")]
pub(crate) mod schema;
pub(crate) mod watch;
pub(crate) mod who;
