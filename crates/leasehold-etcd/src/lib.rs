//! The etcd backend for leasehold.
//!
//! To use it in an application, enable the `etcd` feature of the `leasehold` crate. See
//! `leasehold::guide::etcd` for the URL format, required permissions, guarantees and supported
//! versions. This page describes what the backend stores and which requests it sends.
//!
//! ```no_run
//! # async fn example() -> Result<(), leasehold::Error> {
//! let coordinator = leasehold::connect("etcd://etcd-1:2379,etcd-2:2379/prod").await?;
//! # Ok(()) }
//! ```
//!
//! # Keys
//!
//! Each lock has a *queue*, with an *entry* for every holder and waiter. A *register* is a stored
//! value that outlives sessions. All keys except registers are attached to a session's lease, and a
//! key's value is empty unless stated otherwise. If you set a [root](EtcdBackend::root), it is
//! prepended to every key.
//!
//! - `<path>/<class><lease>-<number>`: an entry in the queue at `<path>`. The key's value consists
//!   of the ID of the acquisition attempt, the lock mode, a line feed and the value supplied by the
//!   caller. `<class>` is empty for an exclusive entry, `s-` for a shared entry, and
//!   `p<limit>w<n>-` for a semaphore entry that requests at most 2ⁿ permits.
//! - `<path>!<attempt>`: a tombstone, written when an attempt is withdrawn while its request to
//!   join the queue is still pending. It stops that request from creating an entry later.
//! - `<path>!notify`: a flag showing that a waiter in a long queue expects to be notified when its
//!   turn comes.
//! - `<path>!notify-<nonce>`: the key through which a session receives these notifications.
//!   `<nonce>` is the prefix shared by all of that session's attempt IDs. The value lists the entry
//!   that is now first in the queue, followed by its successors. Each line contains an entry's
//!   attempt ID, key suffix and create revision.
//! - `<path>`: a register, with its value.
//! - `<namespace>/once/<hash>!<job>%2F<occurrence>`: a register recording that one occurrence of a
//!   job has completed.
//! - `<namespace>/!format`: the register for the [format
//!   version](leasehold_core::backend::check_format).
//! - `<namespace>/!sessions/<lease>`: the session key, which shows that the session exists.
//!
//! Other keys below a queue's path are ignored.
//!
//! Sessions reuse the keys of their earlier entries, because deleted keys slow down range reads
//! until etcd compacts them away. The number of distinct keys therefore depends on the peak number
//! of contenders rather than on the number of acquisitions.
//!
//! Each session picks a random lease ID, and every change to an entry is a conditional transaction.
//! Entries can disappear if etcd is restored from a backup or loses all its data. Even then, a
//! request meant for a lost entry never affects a different entry.
//!
//! Locks shared with [etcd's own clients](leasehold_core::interop::ClientLayout::EtcdV3) use these
//! keys instead:
//!
//! - `<path>/<lease>-<attempt>`: a leasehold entry, attached to the session's lease. The value is
//!   empty for a mutex, and the candidate's value for an election.
//! - `<path>/…`: another client's entry, which can have any value and any lease. The key that
//!   etcd's own clients use is `<path>/<lease>`.
//! - `<namespace>/!withdrawn/<attempt>`: an empty tombstone, attached to the session's lease.
//!
//! # Requests
//!
//! - An uncontended lock takes one transaction to acquire and one to release. If you have to wait
//!   for an exclusive lock, joining the queue takes a second transaction, unless your session
//!   already waited for that lock in the last few seconds.
//! - Releasing an entry that is already gone takes a listing and a second transaction.
//! - When you try to acquire permits or a read lock without waiting, the backend lists the queue
//!   and then sends a transaction. Concurrent attempts all succeed as long as the lock can admit
//!   them all. If the lock is busy, a non-blocking attempt writes nothing.
//! - When a session has transactions pending for more than eight locks, it combines those for
//!   different locks into a single request, which becomes a single Raft log entry. Later calls for
//!   a lock wait for one that is part of such a batch, so that they can't overtake it.
//! - While a session is waiting for a lock, it keeps a local copy of that lock's queue. The
//!   session's first waiter opens a watch and lists the keys once. From then on, watch events keep
//!   the copy up to date for all of the session's waiters. Every change to the queue is sent to
//!   every waiting session.
//! - Mutexes and elections work differently when the queue is long. A session that owns less than a
//!   quarter of a queue's entries doesn't keep a copy, and watches only its own notification key.
//!   The transaction that releases the lock writes to the notification key of whichever session is
//!   next. After one second, a waiter also starts watching the entry ahead of it, because a crashed
//!   holder cannot send a notification.
//! - All of a session's watches, including the one on the session key, share a single stream.
//! - Deleting a register takes one transaction, which etcd accepts even when its database is full.
//!   When listing registers, the backend reads only their keys. Each page of results takes one
//!   request, or up to three if you are listing `Once` records.
//! - To watch the registers under a prefix, the backend opens one watch and reads up to 1,024
//!   registers per request. Changes arrive with their values. Twice per TTL, one request for the
//!   number of keys and the recently written ones verifies that no event was lost.
//! - The backend renews each session three times per TTL. To do so, it sends a keep-alive message
//!   and reads the session key.
//!
//! # Layers
//!
//! If you want to read the source, this is how it is organised. Each layer is a directory or a file
//! under `src`, and may import only from the layers listed above it.
//!
//! | Layer | Contents |
//! |---|---|
//! | `config` | [`EtcdConfig`] |
//! | `error` | what a client error implies about its request; unsupported servers |
//! | `connection` | endpoints, authentication, failover, listings, batched transactions, watches |
//! | `keys` | the layout of keys and values, and the pool of reusable keys |
//! | `context` | what a session's queues and registers share, including its lease and its key |
//! | `queue` | adding and deleting entries, and waiting for changes |
//! | `register` | reading, writing and following registers |
//! | `batch` | reads that share a transaction |
//! | `reader` | reads that don't require a lease |
//! | `session` | the `Session` implementation, and the listing of its own entries |
//! | `diagnostics` | status reports for the cluster's members |
//! | `backend` | [`EtcdBackend`], which opens sessions |
//! | `scheme` | [`EtcdScheme`], which creates a backend from a URL |

#![cfg_attr(docsrs, feature(doc_cfg))]

mod backend;
mod batch;
mod config;
mod connection;
mod context;
mod diagnostics;
mod error;
mod keys;
#[cfg(any(test, fuzzing))]
#[doc(hidden)]
pub mod properties;
mod queue;
mod reader;
mod register;
mod scheme;
mod session;

pub use backend::EtcdBackend;
pub use config::EtcdConfig;
#[cfg(feature = "tls")]
pub use leasehold_tls::{Tls, TlsErrorKind};
pub use scheme::EtcdScheme;

/// The version of the etcd client crate that `from_client` accepts.
#[doc(no_inline)]
pub use etcd_client;
