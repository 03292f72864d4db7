//! The etcd backend of leasehold.
//!
//! Applications enable the feature `etcd` of the crate `leasehold`. The page
//! `leasehold::guide::etcd` has the URL, the rights, the guarantees and the versions.
//!
//! ```no_run
//! # async fn example() -> Result<(), leasehold::Error> {
//! let coordinator = leasehold::connect("etcd://etcd-1:2379,etcd-2:2379/prod").await?;
//! # Ok(()) }
//! ```
//!
//! # Keys
//!
//! All keys except registers are attached to a session's lease. Values are empty unless stated.
//! A [root](EtcdBackend::root) precedes every key.
//!
//! - `<path>/<class><lease>-<number>`: an entry of the queue `<path>`. The value is the attempt,
//!   the mode, a line feed and the entry's value. The class is empty for an exclusive entry, `s-`
//!   for a shared entry, and `p<limit>w<n>-` for at most 2ⁿ permits.
//! - `<path>!<attempt>`: a tombstone. The attempt was withdrawn while its enqueue request was still
//!   pending.
//! - `<path>!notify`: the flag of a long queue, in which a waiter expects a notification.
//! - `<path>!notify-<nonce>`: the notification key of the session with this nonce at the start of
//!   its attempt IDs. The value lists the new head of the queue, then its successors. Each line has
//!   an attempt, the key suffix and the create revision.
//! - `<path>`: a register, with its value.
//! - `<namespace>/once/<hash>!<job>%2F<occurrence>`: the register for a completed occurrence.
//! - `<namespace>/!format`: the register for the [format
//!   version](leasehold_core::backend::check_format).
//! - `<namespace>/!sessions/<lease>`: the session key, which shows that the session exists.
//!
//! Other keys below a queue's path are ignored.
//!
//! etcd remembers deleted keys until compaction, and they slow down range reads. So a session
//! reuses its entry keys: their number depends on the peak number of contenders, not on the number
//! of acquisitions.
//!
//! A session draws a random lease ID, and changes an entry only on a condition. So after a restore
//! or a loss of all data, a request for a lost entry never affects another entry.
//!
//! In the layout of [etcd's own clients](leasehold_core::interop::ClientLayout::EtcdV3), the keys
//! are:
//!
//! - `<path>/<lease>-<attempt>`: a leasehold entry, attached to the session's lease. The value is
//!   empty for a mutex, and the candidate's value for an election.
//! - `<path>/…`: an entry of another client, with any value and lease. These clients create
//!   `<path>/<lease>`.
//! - `<namespace>/!withdrawn/<attempt>`: an empty tombstone, attached to the session's lease.
//!
//! # Requests
//!
//! - An uncontended acquisition is one transaction, and so is the release. An exclusive waiter
//!   needs a second transaction if its session has not waited for the lock in the last seconds.
//! - A try for permits or for a read lock is a listing and a transaction. Concurrent tries succeed
//!   together while there is room for all. A try on a busy lock writes nothing.
//! - When a session has many pending transactions, it batches transactions on different locks into
//!   a single request and Raft log entry.
//! - A session keeps a replica (a local copy) of each queue in which it waits. The first waiter
//!   opens a watch and lists the keys once. Events then update the replica for all waiters of the
//!   session. Every waiting session receives every event.
//! - A queue of a mutex or election with more than four entries per own entry has no replica. Each
//!   session watches only its notification key, and the release transaction writes to the key of
//!   the next waiter's session. A crashed holder sends no notification, so after a second a waiter
//!   also watches its predecessor.
//! - All watches of a session share a stream, including the watch on the session key.
//! - A deletion of a register is one transaction, which a full etcd accepts. A page of a listing
//!   reads only keys, with one request, or with up to three requests for the records of `Once`.
//! - A renewal is a keep-alive message and a read of the session key, every third of the TTL.

#![cfg_attr(docsrs, feature(doc_cfg))]

mod backend;
mod config;
mod connection;
mod diagnostics;
mod error;
mod foreign_reply;
#[cfg(any(test, fuzzing))]
#[doc(hidden)]
pub mod properties;
mod queue;
mod reader;
mod register;
mod scheme;
mod session;
mod unfit_server;

pub use backend::EtcdBackend;
pub use config::EtcdConfig;
#[cfg(feature = "tls")]
pub use leasehold_tls::{Tls, TlsErrorKind};
pub use scheme::EtcdScheme;

/// The client crate, in the version that `from_client` accepts.
#[doc(no_inline)]
pub use etcd_client;
