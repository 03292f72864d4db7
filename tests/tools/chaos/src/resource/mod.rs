//! The resource protected by the locks: fenced registers in a separate process.
//!
//! Requests and replies are JSON lines on a Unix socket. Each request gets a reply, in order.

mod client;
mod log;
mod server;

use leasehold_core::FencingToken;
use serde::{Deserialize, Serialize};

pub use client::ResourceClient;
pub use log::{LogLine, cross_check};
pub use server::serve;

/// A request to the resource.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "ask", rename_all = "snake_case")]
pub enum Request {
    /// Reads a register.
    Read {
        /// The register's name.
        register: String,
        /// The token of the hold, as text.
        token: String,
        /// `true` if the hold is shared.
        shared: bool,
    },
    /// Replaces the value of a register.
    Write {
        /// The register's name.
        register: String,
        /// The token of the hold, as text.
        token: String,
        /// The new value.
        value: u64,
    },
    /// Reads all registers without a token, for the final check.
    Inspect,
}

/// A reply of the resource.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "answer", rename_all = "snake_case")]
pub enum Response {
    /// The access was accepted.
    Accepted {
        /// The number of accepted writes.
        version: u64,
        /// The register's value.
        value: u64,
    },
    /// The access was rejected: the register has seen a higher token.
    Stale {
        /// The highest token, as text.
        highest: String,
    },
    /// All registers: the name, the version and the value.
    Registers {
        /// Sorted by name.
        all: Vec<(String, u64, u64)>,
    },
    /// The request is invalid.
    Unreadable {
        /// The reason.
        why: String,
    },
}

pub(crate) fn token(text: &str) -> Result<FencingToken, String> {
    text.parse().map_err(|error| format!("{text:?}: {error}"))
}
