//! The ZooKeeper backend of leasehold: ephemeral sequential nodes.
//!
//! Applications enable the feature `zookeeper` of the crate `leasehold`. The page
//! `leasehold::guide::zookeeper` has the URL, the rights, the guarantees and the versions.
//!
//! ```no_run
//! # async fn example() -> Result<(), leasehold::Error> {
//! let coordinator = leasehold::connect("zookeeper://zk-1:2181,zk-2:2181/prod").await?;
//! # Ok(()) }
//! ```
//!
//! # Nodes
//!
//! | object | path | node type |
//! |---|---|---|
//! | queue | `/<namespace>/<kind>/<name>` | container |
//! | entry | `<queue>/<attempt>-<mode>-<sequence>` | ephemeral, sequential |
//! | entry after a mode change | `<queue>/<attempt>-<mode>-<first zxid>-<sequence>` | ephemeral |
//! | register | `/<namespace>/!<kind>/<name>` | persistent |
//! | record of `Once` | `/<namespace>/!once/<shard>/<hash>!<name>` | persistent |
//! | marker of a register or record | `<register>/<random id>` | persistent, empty |
//! | [format version] | `/<namespace>/!format` | persistent, public |
//! | session | `/<namespace>/!sessions/<id>` | ephemeral, empty |
//!
//! [format version]: leasehold_core::backend::check_format
//!
//! Entries and registers store their value as the node's data. A shard is a container, named by the
//! first two digits of the hash. The server deletes an empty container after some time. All further
//! ancestors are persistent. Unknown children of a queue are ignored. Sessions on
//! [an existing client](ZooKeeperBackend::from_client) have no node below `!sessions`.
//!
//! A register's version is the zxid of its last write. The marker tells a register from a deleted
//! register with the same name.
//!
//! # Nodes of Curator and kazoo
//!
//! The names are relative to the path given to
//! [`Coordinator::at`](leasehold_core::Coordinator::at).
//!
//! | client | recipe | class | node |
//! |---|---|---|---|
//! | Curator | mutex | `InterProcessMutex` | `_c_<uuid>-lock-<sequence>` |
//! | Curator | read lock | `InterProcessReadWriteLock` | `_c_<uuid>-__READ__<sequence>` |
//! | Curator | write lock | `InterProcessReadWriteLock` | `_c_<uuid>-__WRIT__<sequence>` |
//! | Curator | semaphore | `InterProcessSemaphoreV2` | `leases/_c_<uuid>-lease-<sequence>` |
//! | Curator | election | `LeaderLatch` | `_c_<uuid>-latch-<sequence>` |
//! | kazoo | mutex | `Lock` | `<uuid>__lock__<sequence>` |
//! | kazoo | read lock | `ReadLock` | `<uuid>__rlock__<sequence>` |
//! | kazoo | write lock | `WriteLock` | `<uuid>__lock__<sequence>` |
//! | kazoo | election | `Election` | `<uuid>__lock__<sequence>` |
//!
//! Directories in kazoo's layout are persistent, as in kazoo. A directory is checked for unknown
//! nodes before and after creating an entry, and on every read that may grant the lock.
//!
//! - The other clients sort sequences as text, which is not the creation order after the counter
//!   has run out. A margin keeps the counter from running out while a leasehold entry exists.
//! - A downgrade would need a node name that the other client never creates.
//! - `LeaderLatch` stops watching its predecessor when the predecessor's data changes. So a
//!   candidate cannot change its value.
//! - Curator's semaphore acquires permits individually, and could get stuck with only some of them.
//!
//! In Curator's semaphore, a mutex in `locks` guards the creation of nodes in `leases`. A leasehold
//! waiter stays in `locks`, and has no node in `leases` until the grant. The reason is that
//! Curator's waiter, which does have such a node, counts all other nodes as used permits. The
//! fencing token comes from the node in `leases`.
//!
//! # Requests
//!
//! - An enqueue is one transaction, which creates the entry and counts the entries by rewriting the
//!   directory's empty data. A listing follows if there are other entries. In a foreign layout, or
//!   without write permission on the directory, the listing is pipelined behind the creation.
//! - If the directory is missing, a second transaction creates it together with the entry. After
//!   two such names in succession, a session sends this transaction first, until a directory
//!   exists.
//! - A release is one deletion.
//! - A waiter sets a one-shot watch on its predecessor. A session's waiters share watches on the
//!   same entry.
//! - A handoff of a mutex or an election is the deletion and its event: a single round trip. For
//!   this, the waiter also watches its own entry and the entry two ahead, and lists the queue while
//!   its predecessor holds. So a contended acquisition costs about 7 requests and 3 events.
//! - The waiters of a semaphore share a persistent watch instead. A change costs each waiting
//!   session an event.
//! - Every other handoff adds a listing: for read/write locks and semaphores, in a foreign layout,
//!   after a reconnection, and in a session that watches more than about 300 nodes.
//! - A holder watches its entry from 50 ms after the grant. Above 64 KiB of watched paths, the
//!   session reads the further entries once per second, 128 per request. An entry with a
//!   value above 2 KiB costs a request of its own, without the value.
//! - A watched group or election costs a persistent watch. A change costs each watching session an
//!   event, and a read unless an entry has left. Listing the members reads 64 values per request.
//! - A register read is a `sync` and two pipelined reads, for the value and for the marker.
//! - A register write or deletion is one transaction. With an expected version, a `sync` and a read
//!   come first, unless the session has recently read or conditionally written this version.
//! - A `sync` does not exclude a stale read. So before a change of a register is skipped, the read
//!   is repeated behind a transaction that changes nothing. Such a transaction also precedes the
//!   search for an entry with an unknown node, such as after a lost reply.
//! - A page of records lists the shards, and reads only the needed shards. A shard has a 256th of
//!   the records. Any other kind of register is listed in a single reply, which may exceed 1 MB.
//! - A session uses one connection and sends a `sync` every tick. If this gives fewer than six
//!   renewals per TTL, the session sends two or more per tick, enough for at least six per TTL.
//!   While the client is disconnected, short extra connections renew the session at the same
//!   interval.
//! - A reconnection costs a short session on each server, and so does a new session with several
//!   servers.
//!
//! # Nagle's algorithm
//!
//! zookeeper-client 0.11.2 has no option for `TCP_NODELAY`. So a request that follows an
//! unacknowledged request waits for up to a round trip, and the counts above hold only for a quiet
//! connection. The backend avoids this where it controls the order: the removal of a watch waits
//! for a second, so that a release, a withdrawal or the listing for a grant goes first. These
//! delays remain:
//!
//! - A request can meet a renewal, a periodic check, a late removal of a watch, or a request of
//!   another task. Renewals are never held back.
//! - If more than about 200 watches of a session end within a second, the further ones are removed
//!   at once.
//! - A release waits behind the holder's watch, if the hold ends within a round trip after those
//!   50 ms. The watch also proves that the granted entry exists, so it is not set later.
//! - Pipelined requests often become two socket writes, and then take two round trips. This affects
//!   reads of registers, and enqueues in a foreign layout.
//!
//! This change of `connect_endpoint`, in the client's `session/connection.rs`, would remove them:
//!
//! ```diff
//! - TcpStream::connect((endpoint.host, endpoint.port)).await.map(Connection::new_raw)
//! + TcpStream::connect((endpoint.host, endpoint.port)).await
//! +     .and_then(|s| s.set_nodelay(true).map(|()| Connection::new_raw(s)))
//! ```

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

pub use backend::ZooKeeperBackend;
pub use config::ZooKeeperConfig;
#[cfg(feature = "tls")]
pub use leasehold_tls::{Tls, TlsErrorKind};
pub use scheme::ZooKeeperScheme;

/// The client crate, in the version that `from_client` accepts.
#[doc(no_inline)]
pub use zookeeper_client;
