//! Everything that works without a leasehold session: choosing a server, connecting to it and
//! sending single requests.

pub(crate) mod acl;
mod catch_up;
mod disconnect_tracker;
pub(crate) mod ensemble;
pub(crate) mod extra_client;
mod mute_logs;
pub(crate) mod probe;
pub(crate) mod spawner;
pub(crate) mod survey;
#[cfg(feature = "tls")]
pub(crate) mod tls;

pub(crate) use self::catch_up::{CatchUp, NoOp};
pub(crate) use self::disconnect_tracker::DisconnectTracker;
