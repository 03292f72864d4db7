//! The ZooKeeper backend of leasehold: ephemeral sequential nodes.
//!
//! Most applications use the crate `leasehold` with a URL such as
//! `zookeeper://zk1:2181,zk2:2181/prod`. Use this crate to create a backend from a
//! [`ZooKeeperConfig`] or from [an existing client](ZooKeeperBackend::from_client).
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
//! register with the same name. So a register counts as two nodes in a quota, and deleting a
//! register by hand needs `deleteall`. A register with foreign children cannot be deleted.
//!
//! # Access control
//!
//! A session can log in with the digest scheme, SASL or a TLS client certificate. New nodes inherit
//! the ACL that the administrator has set on the namespace or on another client's directory. If
//! this node is missing, its nearest ancestor counts.
//!
//! | place | with a login | without a login |
//! |---|---|---|
//! | namespace | all entries except `world`, and all rights for the user | the whole ACL |
//! | another client's directory | the whole ACL | the whole ACL |
//! | either, if the ACL is hidden | only the user, with a warning | open, with a warning |
//!
//! ZooKeeper hides an ACL with digest users from a user without the right `admin`. Another client's
//! directory then still passes on its remaining entries. If an inherited ACL would lock the session
//! out of a new directory, the session's own rights are added. A session without a login takes any
//! `ip` entry for its own.
//! [Sharing](ZooKeeperConfig::share_with) replaces the inheritance. A session reads the namespace's
//! ACL when it opens, and never changes the ACL of an existing node.
//!
//! In a tree that is open to `world`, missing nodes *above* restricted nodes keep its rights
//! to list and create children. So `team/prod` does not block access to `team`. In a closed tree,
//! such nodes inherit the visible entries.
//!
//! Other users cannot list, read, release or forge restricted locks, nor list, read, write or
//! delete restricted registers. But ZooKeeper's ACLs leave three gaps:
//!
//! 1. Any client can see whether a node exists, and which session owns the node.
//! 2. The servers derive a session's password from the session ID alone. So an attacker can take
//!    over a session and close it. The holder is notified that its lock is lost.
//! 3. With SASL DIGEST-MD5, a server keeps a single login name for all connections (checked in
//!    3.8). So a name missing from the JAAS file can log in with the password of the previous
//!    login. This new user has no access to restricted nodes.
//!
//! Keep untrusted clients from connecting, with `ssl.clientAuth=need` or `enforce.auth.enabled`.
//!
//! The digest scheme never rejects a password: a different password is a different user. Without
//! TLS, the digest password is sent in plain text. SASL never sends the password.
//!
//! With the feature `tls`, [`ZooKeeperConfig::tls`] enables TLS for all connections. The client
//! crate uses the process-wide crypto provider of `rustls`. If there is none, the first connection
//! installs that of its feature. Server certificates are verified against the host names, because
//! the client crate supports no separate server name.
//!
//! At log level `debug`, the client crate (`zookeeper_client`) logs *session* passwords, but never
//! user passwords. A reader of this log can close the sessions.
//!
//! # Locks shared with Curator and kazoo
//!
//! [`Coordinator::at`](leasehold_core::Coordinator::at) places a lock at another client's path, in
//! the client's layout. The node names below are relative to this path.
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
//! Directories in kazoo's layout are persistent, as in kazoo. The guarantees below apply only to
//! leasehold's contenders. Each client decides for itself how long a lock counts as held.
//!
//! The following cases fail with an error that names the cause:
//!
//! * A directory in which the clients would not exclude each other, because it has nodes of another
//!   client or recipe. In Curator's layout, any unknown node fails, because Curator treats every
//!   child as a contender. The directory is checked before and after creating an entry, and on
//!   every read that may grant the lock. You must prevent such nodes while the lock is held.
//!   Kazoo's `extra_lock_patterns` does not help, because Curator does not sort kazoo's nodes by
//!   sequence.
//! * A directory with fewer than 16,777,216 sequence numbers left. The other clients sort sequences
//!   as text. After the counter runs out, this is no longer the creation order, and two kazoo
//!   contenders can hold the lock together. The margin keeps the counter from running out while a
//!   leasehold entry exists. leasehold still waits for foreign nodes with such numbers. A new
//!   directory starts at zero.
//! * A downgrade, which needs a node name that the other client never creates.
//! * Setting a new value in Curator's election. `LeaderLatch` stops watching its predecessor
//!   when the predecessor's data changes.
//! * Acquiring several permits of Curator's semaphore at once. This recipe acquires permits
//!   individually, and can get stuck with only some of them.
//! * Kazoo's semaphore.
//!
//! In Curator's semaphore, a mutex in `locks` guards the creation of nodes in `leases`. A leasehold
//! waiter stays in `locks`, and has no node in `leases` until the grant. The reason is that
//! Curator's waiter, which does have such a node, counts all other nodes as used permits. The
//! fencing token comes from the node in `leases`. Curator can read the limit from a `SharedCount`,
//! but leasehold always uses the configured limit. The nodes store no limit, so only the largest
//! limit is guaranteed while the limits of the clients differ.
//!
//! # Guarantees
//!
//! * **Fencing tokens.** A token's order is the zxid that created the entry. The zxid increases
//!   across the whole ensemble, even if the queue's directory is deleted. Only restoring a backup
//!   lowers it: raise the epoch in this case.
//! * **Order.** Locks are granted in the order in which the service created the entries. This also
//!   holds when ZooKeeper's 32-bit sequence counter is stuck at its maximum. Reading the queue then
//!   costs one request per entry, until the server deletes the empty directory.
//! * **Deleting entries by hand.** Delete the waiters before the holder, and leave the ACLs of the
//!   entries unchanged. Otherwise a deleted waiter may get a guard, even if a single transaction
//!   deletes both. Like a deleted holder, it is told of the loss after about 50 ms, and its token
//!   is lower than that of the next holder. The same applies behind a proxy that drops events.
//! * **Liveness.** The local deadline counts from a `sync` that provably reached the leader. Pings
//!   do not count, because a follower replies to them even after its leader has dropped it. The
//!   servers' tick must not exceed the [assumed tick](ZooKeeperConfig::tick). Without an outage,
//!   the time to the deadline is at least five sixths of the TTL minus a tick.
//! * **Registers.** A read is at least as new as every earlier reply to the same session, including
//!   the grant of a lock. A `sync` extends this to the replies to other sessions, with two
//!   exceptions. The leader can apply a write a moment after a follower has confirmed it: 3 of
//!   1,233 immediate reads were stale on a busy ZooKeeper 3.8.0. And a deposed leader acts as the
//!   leader for a short time (ZOOKEEPER-1675).
//!
//! # Requirements and limits
//!
//! * ZooKeeper 3.6.4 or later, with container nodes. A server before 3.6 is refused.
//! * The servers grant a TTL between `minSessionTimeout` and `maxSessionTimeout`. The defaults are
//!   2 ticks and 20 ticks. The deadline counts the shortest TTL that any server grants. If a server
//!   comes back with a shorter TTL, the session is given up after its next reconnection.
//! * The client hides the TTL that a reconnection grants, so the backend asks each server in a
//!   session of its own. The deadline can be too late until the server answers, which a reached
//!   `maxClientCnxns` prevents. The same holds if one entry leads to several servers: a load
//!   balancer, or a shared name with TLS. So give all servers the same `maxSessionTimeout`.
//! * Servers of different ensembles are refused if they answer while a session opens. A read-only
//!   connection does not check this.
//! * A value is limited to about 1 MB, or less if the servers' `jute.maxbuffer` was lowered.
//!
//! # Cost
//!
//! * An enqueue is one transaction, which creates the entry and counts the entries by rewriting the
//!   directory's empty data. A listing follows if there are other entries. In a foreign layout, or
//!   without write permission on the directory, the listing is pipelined behind the creation.
//! * A release is one deletion.
//! * A waiter sets a one-shot watch on its predecessor. A session's waiters share watches on the
//!   same entry.
//! * A handoff of a mutex or an election is the deletion and its event: a single round trip. For
//!   this, the waiter also watches its own entry and the entry two ahead, and lists the queue while
//!   its predecessor holds. So a contended acquisition costs about 7 requests and 3 events.
//! * Every other handoff adds a listing: for read/write locks and semaphores, in a foreign layout,
//!   after a reconnection, and in a session that watches more than about 300 nodes.
//! * A watched group or election costs a persistent watch. A change costs each watching session an
//!   event, and a read unless an entry has left. Listing the members reads 64 values per request.
//! * A register read is a `sync` and two pipelined reads, for the value and for the marker.
//! * A register write or deletion is one transaction. With an expected version, a `sync` and a read
//!   come first, unless the session has recently read or conditionally written this version.
//! * A page of records lists the shards, and reads only the needed shards. A shard has a 256th of
//!   the records. Any other kind of register is listed in a single reply, which may exceed 1 MB.
//! * A session uses one connection and sends a `sync` every tick. If this gives fewer than six
//!   renewals per TTL, the session sends two or more per tick, enough for at least six per TTL.
//!   While the client is disconnected, short extra connections renew the session at the same
//!   interval.
//! * A reconnection costs a short session on each server, and so does a new session with several
//!   servers. A silent server delays a new session by a second, or on a slow link by up to a
//!   quarter of the connect timeout.
//!
//! The client crate does not disable Nagle's algorithm, and polls its socket and requests in no
//! fixed order. So pipelined requests sometimes become two socket writes, and the listing waits for
//! the reply to the creation. With the server's data on disk and two busy cores, the median of
//! 3,000 enqueues was 0.46 to 0.62 ms. It was 0.44 to 0.57 ms with this fix in `connect_endpoint`,
//! in `session/connection.rs` of zookeeper-client 0.11.2:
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
