//! The etcd backend of leasehold.
//!
//! Requires etcd 3.4 or later. A session is a lease, and a queue entry is a key attached to the
//! lease. The order of a fencing token is the entry's `create_revision`.
//!
//! The TTL is rounded up to whole seconds. The minimum is 1.5 times the cluster's election timeout,
//! which gives 2 s by default.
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
//! # Locks that are shared with other clients
//!
//! Mutexes and elections can be shared with etcd's Go client (package `concurrency`), with
//! `etcdctl lock` and `elect`, and with the server's lock and election APIs. Use
//! [`Coordinator::at`](leasehold_core::Coordinator::at) with
//! [`ClientLayout::EtcdV3`](leasehold_core::interop::ClientLayout::EtcdV3). The keys are:
//!
//! - `<path>/<lease>-<attempt>`: a leasehold entry, attached to the session's lease. The value is
//!   empty for a mutex, and the candidate's value for an election.
//! - `<path>/…`: an entry of another client, with any value and lease. These clients create
//!   `<path>/<lease>`.
//! - `<namespace>/!withdrawn/<attempt>`: an empty tombstone, attached to the session's lease.
//!
//! Like these clients, leasehold treats *every* key below the path as an entry, in creation order.
//! So a nested or manually created key can hold the lock. leasehold writes only entries below the
//! path. The order of a fencing token equals the `Rev` that the Go client reports for its entries.
//! These keys are not reused, so each acquisition slightly slows down later acquisitions until
//! compaction.
//!
//! # Cost
//!
//! - An uncontended acquisition is one transaction, and so is the release. An exclusive waiter
//!   needs a second transaction if its session has not waited for the lock in the last seconds.
//! - A try for permits or for a read lock is a listing and a transaction. Concurrent tries succeed
//!   together while there is room for all. A try on a busy lock writes nothing.
//! - When a session has many pending transactions, it batches transactions on different locks into
//!   a single request and Raft log entry. With thousands of concurrent acquisitions, each request
//!   carries dozens.
//! - A session keeps a replica (a local copy) of each queue in which it waits. The first waiter
//!   opens a watch and lists the keys once. Events then update the replica for all waiters of the
//!   session. Every waiting session receives every event.
//! - A queue of a mutex or election with more than four entries per own entry has no replica. Each
//!   session watches only its notification key, and the release transaction writes to the key of
//!   the next waiter's session. So a handoff is a single event for any number of sessions. A
//!   crashed holder sends no notification, so after a second a waiter also watches its predecessor.
//!   Detecting a crash or a manual deletion can take half a second longer than with a replica.
//! - All watches of a session share a stream, including the watch on the session key.
//! - A deletion of a register is one transaction, which a full etcd accepts. A page of a listing
//!   reads only keys, with one request, or with up to three requests for the records of `Once`.
//! - A renewal is a keep-alive message and a read of the session key, every third of the TTL.
//!
//! # Guarantees
//!
//! etcd counts the TTL from the arrival of a renewal. This crate counts from before sending, so the
//! local deadline passes first. A leader change in etcd only extends leases. A renewal counts for
//! the time in its reply, which can be less than the TTL behind etcd's gRPC proxy.
//!
//! Two etcd bugs break this guarantee, and only fencing at the resource protects against them:
//!
//! - A former leader revokes leases that the new leader has renewed (etcd issue 15247, fixed in
//!   3.4.31 and 3.5.13).
//! - A renewal succeeds although the lease was revoked (issue 20590, fixed in 3.4.38, 3.5.23 and
//!   3.6.5). The watch on the holder's entry still reports the loss.
//!
//! Fencing tokens increase as long as etcd's revision does. If you restore a snapshot without
//! `--bump-revision`, raise the epoch.
//!
//! A session draws a random lease ID, and changes an entry only on a condition. So after a restore
//! or a loss of all data, a request for a lost entry never affects another entry.
//!
//! # Users and TLS
//!
//! With authentication enabled, the user needs only read and write access to the keys under
//! `<namespace>/`. Users without this access cannot see, acquire, release or forge the locks. An
//! expired auth token is replaced automatically, for both requests and watches. If the user loses
//! access to the namespace, the session ends at its local deadline.
//!
//! etcd's roles do not protect renewals. Any user can renew a lease by guessing its ID, and so keep
//! the locks of a crashed process held.
//!
//! With the feature `tls`, [`EtcdConfig::tls`] enables TLS 1.2 or later for all connections. No
//! request is sent before the member's certificate is verified. If the member requires a client
//! certificate, the certificate's common name is the user name, unless a user is configured.
//!
//! # Building
//!
//! The client crate needs `protoc` (Debian: `protobuf-compiler`) to compile etcd's protocol files.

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
mod session;

pub use backend::EtcdBackend;
pub use config::EtcdConfig;
#[cfg(feature = "tls")]
pub use leasehold_tls::{Tls, TlsErrorKind};
pub use scheme::EtcdScheme;

/// The client crate, in the version that `from_client` accepts.
#[doc(no_inline)]
pub use etcd_client;
