//! The Redis backend of leasehold, built on Lua scripts and expiring keys.
//!
//! Applications enable the feature `redis` of the crate `leasehold`. The page
//! `leasehold::guide::redis` has the URL, the rights, the guarantees and the versions.
//!
//! ```no_run
//! # async fn example() -> Result<(), leasehold::Error> {
//! let coordinator = leasehold::connect("redis://host:6379/prod").await?;
//! # Ok(()) }
//! ```
//!
//! **A failover, a clock jump or eviction can give a lock two holders.**
//!
//! [`SingleKeyClient`] provides a separate kind of lock, which is compatible with redis-py's
//! `Lock`.
//!
//! # Keys
//!
//! All keys of a namespace share a hash tag. They begin with `{<namespace>}`, or with
//! `{<namespace>}@3` in database 3:
//!
//! - `…:session:<id>` (string): empty. The session lives until this key expires.
//! - `…:sessions` (sorted set): the expiry time of each session.
//! - `…:entries` (hash): `<attempt>` maps to order, version, session, mode and queue; `=<attempt>`
//!   to the value. `!<attempt>` is a tombstone.
//! - `…:index` (sorted set): `<kind>/<name>/<order>/<attempt>`, and each session's items as
//!   `!<session>/…`.
//! - `…:seq` (string): the newest sequence number. Never expires.
//! - `…:register:<kind>/<name>` (hash): a register's version and value. Never expires. The field
//!   `unconfirmed` marks a write or a deletion that the Redis replicas have not confirmed yet.
//! - `…:registers` (sorted set): `<kind>/<name>` of each register, for listings. Never expires. A
//!   listing removes the names of evicted or manually deleted registers. If the set itself is lost,
//!   a register is listed again only after its next write.
//! - `…:register:!format`: the register for the [format
//!   version](leasehold_core::backend::check_format).
//!
//! `sessions`, `entries` and `index` expire soon after the last session, so an unused lock leaves
//! nothing behind. Changes of a queue are published on `…:queue:<kind>/<name>`. Changes of a
//! session's entries and their predecessors are published on
//! `…:predecessor:<session>:<kind>/<name>`.
//!
//! Foreign data in these keys is ignored, but members with a different score break the order of a
//! sorted set.
//!
//! Sequence numbers order the entries and the tokens. The next number is the last number plus 1, or
//! the server's clock in microseconds if greater. So numbers keep increasing after a lost counter.
//!
//! # Requests
//!
//! - An uncontended acquisition takes one script, and so does a release. A handoff is the release
//!   and its message.
//! - A session's first waiter in a queue subscribes and lists the queue once. Messages then update
//!   a local replica, shared by all waiters of the session.
//! - Mutexes and elections watch only the predecessor. The remaining recipes watch the whole queue.
//! - A session's subscriptions share a connection, which exists only while needed.
//! - A renewal takes one script every third of the TTL.
//! - Redis does not report expired sessions. Each waiting session has a timer to check at the next
//!   possible expiry. The first check removes the expired entries and notifies the waiters.

#![cfg_attr(docsrs, feature(doc_cfg))]

mod backend;
mod config;
mod connection;
mod diagnostics;
mod error;
#[cfg(any(test, fuzzing))]
#[doc(hidden)]
pub mod properties;
mod queue;
mod reader;
mod register;
mod scheme;
mod scripts;
mod server_settings;
mod single_key;
mod store;

pub use backend::RedisBackend;
pub use config::RedisConfig;
#[cfg(feature = "tls")]
pub use leasehold_tls::{Tls, TlsErrorKind};
pub use scheme::RedisScheme;
pub use single_key::{
    SingleKeyClient, SingleKeyClientBuilder, SingleKeyGuard, SingleKeyHeld, SingleKeyHolder, SingleKeyLock,
};
