//! The Redis backend for leasehold, built on Lua scripts and expiring keys.
//!
//! To use it, enable the `redis` feature of the `leasehold` crate. See `leasehold::guide::redis`
//! for the URL format, required permissions, guarantees and supported versions.
//!
//! ```no_run
//! # async fn example() -> Result<(), leasehold::Error> {
//! let coordinator = leasehold::connect("redis://host:6379/prod").await?;
//! # Ok(()) }
//! ```
//!
//! The server needs an append-only file, and if it has replicas, you must set
//! [`RedisConfig::replicas`]. **Even then, a power failure, a clock jump or some failovers can
//! leave two clients holding the same lock.**
//!
//! To share a lock with Python programs, use [`SingleKeyClient`]. It provides a separate kind of
//! lock that is compatible with redis-py's `Lock`.
//!
//! # Keys
//!
//! All keys in a namespace share a hash tag. They start with `{<namespace>}`, or with
//! `{<namespace>}@3` if you use database 3:
//!
//! - `…:session:<id>` (string): a key with an empty value. The session lives until this key
//!   expires.
//! - `…:sessions` (sorted set): the expiry time of each session.
//! - `…:entries` (hash): the queue entries of all holders and waiters, keyed by acquisition
//!   attempt. The `<attempt>` field stores an entry's order, version, session, mode and queue. The
//!   `=<attempt>` field stores the entry's value. `!<attempt>` is a tombstone, which marks the
//!   attempt as withdrawn.
//! - `…:index` (sorted set): lists the entries in each queue as `<kind>/<name>/<order>/<attempt>`,
//!   and the items that belong to each session as `!<session>/…`.
//! - `…:seq` (string): the newest sequence number. Never expires.
//! - `…:register:<kind>/<name>` (hash): a register's version and value. Never expires. The
//!   `unconfirmed` field marks a write or deletion that the Redis replicas have not confirmed yet.
//! - `…:registers` (sorted set): an index of registers by `<kind>/<name>`. Never expires. If a
//!   register is manually deleted or gets evicted, it is removed from the index the next time you
//!   list the registers. If the index itself is lost, a register won't show up in listings until
//!   you write to it again.
//! - `…:register:!format`: the register that stores the [format
//!   version](leasehold_core::backend::check_format).
//!
//! The `sessions`, `entries` and `index` keys expire soon after the last session expires, so an
//! unused lock leaves nothing behind. Changes to a queue are published on the
//! `…:queue:<kind>/<name>` channel. Changes to a session's own entries, or to the entries directly
//! ahead of them, are published on `…:predecessor:<session>:<kind>/<name>`.
//!
//! The backend ignores data that other programs add to these keys. However, a program can break the
//! ordering of `index` or `registers` by adding a member with a nonzero score.
//!
//! Queue entries and fencing tokens are ordered by sequence number. Each new number is either the
//! previous number plus 1 or the server's current time in microseconds, whichever is greater.
//! Because the numbers are based on the clock, they keep increasing if the `seq` key is lost.
//!
//! # Requests
//!
//! - It takes one script call to acquire an uncontended lock and one to release it. Handing a lock
//!   to the next waiter takes only the release call and the message it publishes.
//! - When a session starts waiting in a queue, it subscribes to changes and reads the queue once.
//!   From then on, the session uses the published messages to keep a local copy of the queue up to
//!   date. All of its waiters share that copy.
//! - In a mutex or an election, each waiter watches only its predecessor. Other recipes watch the
//!   whole queue.
//! - A session's subscriptions share one connection, which stays open only while it is needed.
//! - Listings and reconciliation read up to 128 queues or registers per script call. A read-only
//!   connection can't run scripts, so it pipelines a few commands per 100 queues, and one per
//!   register.
//! - Watching the registers under a prefix polls a digest of their versions, with one script call
//!   per 1,000 registers, and downloads the values that have changed. A read-only connection sends
//!   a command for each version instead. All values are downloaded again every ten minutes.
//! - A session is renewed three times per TTL, with one script call each time.
//! - Because Redis does not report expired sessions, each waiting session sets a timer for the
//!   earliest time that any session could expire. The first session to notice an expiry removes
//!   the expired entries and notifies the waiters.
//!
//! # Layers
//!
//! If you want to read the source, this is how it is organised. Each layer is a directory or a file
//! under `src`, and may import only from the layers listed above it.
//!
//! | Layer | Contents |
//! |---|---|
//! | `config` | [`RedisConfig`] |
//! | `error` | what a client error implies about its request |
//! | `server_settings` | the settings that affect safety |
//! | `remedies` | advice on persistence and Redis replicas |
//! | `data_loss` | the rejection of set-ups that lose data silently |
//! | `diagnostics` | findings about a server's settings |
//! | `connection` | finding the primary, reconnecting, subscriptions and replication |
//! | `scripts` | the Lua scripts |
//! | `queue` | the keys, and the stored form of a queue |
//! | `register` | the stored form of a register |
//! | `stamps` | the versions of registers, for a prefix watch |
//! | `reader` | the read-only connection |
//! | `store` | the requests of a session |
//! | `backend` | [`RedisBackend`], which opens sessions |
//! | `scheme` | [`RedisScheme`], which creates a backend from a URL |
//! | `single_key` | [`SingleKeyLock`], which is shared with redis-py |

#![cfg_attr(docsrs, feature(doc_cfg))]

mod backend;
mod config;
mod connection;
mod data_loss;
mod diagnostics;
mod error;
#[cfg(any(test, fuzzing))]
#[doc(hidden)]
pub mod properties;
mod queue;
mod reader;
mod register;
mod remedies;
mod scheme;
mod scripts;
mod server_settings;
mod single_key;
mod stamps;
mod store;

pub use backend::RedisBackend;
pub use config::RedisConfig;
#[cfg(feature = "tls")]
pub use leasehold_tls::{Tls, TlsErrorKind};
pub use scheme::RedisScheme;
pub use single_key::{
    SingleKeyClient, SingleKeyClientBuilder, SingleKeyGuard, SingleKeyHeld, SingleKeyHolder, SingleKeyLock,
};
