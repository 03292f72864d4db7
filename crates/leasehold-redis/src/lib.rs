//! The Redis backend of leasehold, built on Lua scripts and expiring keys.
//!
//! # What a lock over Redis is worth
//!
//! A single Redis server grants locks in FIFO order, and passes a dead holder's lock on within the
//! TTL. But Redis does not guarantee to keep acknowledged writes. Three events can give a lock
//! **two holders**, and a client cannot see them happen:
//!
//! * **A failover.** Replication is asynchronous, so a promoted Redis replica may lack the newest
//!   entries, sessions and sequence numbers. A server can also lose this data in a crash, unless it
//!   syncs its append-only file on every write. In the worst case, tokens do not increase. A single
//!   server with `appendonly yes` and `appendfsync always` loses nothing in a crash. With Redis
//!   replicas, the option [`replicas`](#waiting-for-redis-replicas) and `min-replicas-to-write`
//!   reduce the risk but do not remove it.
//! * **A clock jump.** Redis expires keys by the server's wall clock. A forward jump by a TTL ends
//!   every session at once, up to a TTL before the holder's own deadline
//!   ([details](#a-clock-that-is-set)). Slew the server's clock and never step it (see `makestep`
//!   of chrony, `-x` of ntpd).
//! * **Eviction.** A server short of memory evicts session keys first, because they have an expiry.
//!   Set `maxmemory-policy noeviction`. With `maxmemory`, any other policy is rejected unless you
//!   set [`RedisConfig::accept_eviction`].
//!
//! So a Redis lock is a good way to *avoid duplicate work*, but alone it does not protect data.
//! **Fence at the resource**: pass the fencing token with every read and write, and make the
//! resource reject tokens below the highest it has seen.
//!
//! Fencing makes all three events harmless as long as tokens increase. Tokens fail to increase only
//! if, since the last grant, the server has lost its counter *and* its clock was set back (or the
//! promoted server's clock is behind). `Capabilities` therefore reports neither durable tokens nor
//! a safe deadline. After a `FLUSHALL` or a restored backup, raise the coordinator's epoch.
//!
//! `Coordinator::server_reports` lists risky settings for health checks and logs. Unsafe
//! settings are rejected only when a session opens, so configure Redis replicas like their primary.
//!
//! # A clock that is set
//!
//! The effect of a jump of the server's wall clock on a session:
//!
//! * **Forward, by the remaining TTL or more.** The session expires at once, and the next caller
//!   gets its locks. The old holder is notified by this grant, or at its next renewal, within a
//!   third of the TTL. A disconnected holder considers the lock held until its local deadline,
//!   within a TTL of its last renewal. Until then there are two holders, and the new holder has the
//!   greater fencing token. Waiting sessions expire too. Each waiter notices at its next renewal,
//!   and rejoins the end of the queue with a new session.
//! * **Forward, by less.** The next renewal restores the full TTL, if it arrives in the remaining
//!   time.
//! * **Back.** No lock expires early. Live sessions continue, because a renewal uses the current
//!   clock. A *dead* holder's lock expires later by the size of the jump; an administrator can
//!   release it by force. Handoffs use messages and are not delayed.
//!
//! Tokens increase in all these cases, because a new sequence number always exceeds the last.
//!
//! # Names with several addresses
//!
//! Each new connection resolves the names again. Every address of a name counts as a server:
//!
//! * With `redis://`, sessions use the first address that replies as a primary. So a name may
//!   cover a primary and its Redis replicas, but never two independent primaries. A new session
//!   refuses a second primary only if it replies within 1.5 s.
//! * A session stays at its address while the server is a primary. So **demote or stop the old
//!   primary before you move a name**. Otherwise old and new sessions hold the same lock.
//! * Every address of a sentinel or a cluster node has a vote. So a single name can cover them all.
//!
//! All connections of a session go to the same address. TLS verifies the name.
//!
//! # Failovers
//!
//! [`RedisConfig::sentinel`] finds the primary through sentinels. Each new connection asks all
//! sentinels, takes the most common reply, and checks the server's role. The connection is
//! discarded if the server becomes a Redis replica, stops replying, or refuses writes for lack of
//! replicas. So `min-replicas-to-write` moves clients away from a partitioned old primary.
//!
//! Waiters keep waiting during a failover. A session survives if the failover and a renewal
//! complete within the TTL. Choose a TTL several seconds longer than `down-after-milliseconds`.
//!
//! Unreplicated writes are lost without a trace. This affects the last writes before the failover,
//! and all writes to a partitioned old primary. Each of the following can be affected
//! independently:
//!
//! * **Entries.** A holder learns of a lost entry within a third of its TTL, usually at once. The
//!   lock may have a new holder by then. A waiter with a lost entry rejoins the end of the queue. A
//!   withdrawn entry can reappear. Its session removes it again, also within a third of the TTL.
//! * **Sessions.** A session unknown to the new primary ends with all its entries. Its guards stay
//!   lost even if the old primary returns.
//! * **Tokens.** The clocks keep tokens increasing, unless the new primary's clock is behind the
//!   old primary's by more than the duration of the failover. Synchronise the clocks of all
//!   servers. Or raise the coordinator's epoch (`epoch=1` in the URL) in all clients at once after
//!   a failover: every token of a higher epoch exceeds all tokens of a lower epoch.
//! * **Registers.** A read can return an older version than a client saw before, and a write
//!   conditional on the older version succeeds. So contract clause `Session` 5 (a read is as new as
//!   any earlier reply) does not hold across a failover. It holds for a single primary, also across
//!   restarts if every write is synced. Clients of a partitioned old primary read stale data too. A
//!   decision stored only in a register (a job ran *once*, a latch opened) can be made again. A
//!   wait for a change from a lost version ends with the next write.
//!
//! # Waiting for Redis replicas
//!
//! With [`RedisConfig::replicas`] (`replicas=N` in the URL), a grant, a register write and a
//! deletion are reported only when N Redis replicas have them. This holds for every recipe and for
//! single-key locks. Give all clients of a namespace the same option.
//!
//! **What this closes.** A failover to any of these replicas keeps the entry, its session and its
//! token, and keeps the register's value. A primary cut off from its replicas grants nothing.
//!
//! **What stays open:**
//!
//! * A replica can be promoted without having confirmed. Sentinels and clusters prefer the replica
//!   with the most data, but this replica may be down too. Only N equal to the number of replicas
//!   excludes this case.
//! * Renewals do not wait. If the replicas are cut off during a hold, the session expires there
//!   while the primary still renews it. A failover then gives the lock a second holder, with a
//!   greater token. `min-replicas-to-write` with a small `min-replicas-max-lag` shortens this
//!   overlap to about the lag, but ends all holds when the replicas are down.
//! * Releases, downgrades and new values of entries, such as a leader's value, do not wait. A lost
//!   release or downgrade admits no second holder. A lost downgrade ends the hold.
//! * A restart without data, clock jumps, and eviction.
//!
//! **With too few replicas**, holders keep their locks and can release them. Sessions still open.
//!
//! * `lock` keeps its place in the queue, and waits.
//! * A try on a free lock fails with `Unavailable` after its timeout, and leaves no entry.
//! * A write or deletion of a register is `Indeterminate`: the primary has the change, and a
//!   failover may lose it.
//! * A read of such a register fails with `Unavailable`. Reads of confirmed values succeed.
//!
//! A failover leaves one replica fewer until the old primary returns. So run N + 1 replicas.
//!
//! The replicas must confirm within half the request timeout. Each grant and each write costs two
//! more round trips, and a round trip from the primary to its replicas. Concurrent operations
//! share a `WAIT` on a separate connection, so renewals are never delayed.
//!
//! # In a cluster
//!
//! [`RedisConfig::cluster`] takes some nodes of a cluster. All keys of a namespace share a slot, so
//! a coordinator depends only on this slot's primary and its Redis replicas. Everything above
//! applies, including failovers. Namespaces are spread over the primaries by name. Choose a TTL
//! several seconds longer than `cluster-node-timeout`; its default of 15 s exceeds most TTLs.
//!
//! During a slot migration, nothing is applied and nothing is lost. Requests are retried until
//! their timeout, and then fail with `Unavailable`. A session survives a migration shorter than its
//! TTL. The new node must have all keys before it serves requests. So never leave a slot half
//! migrated, and never assign a slot to a node without its keys.
//!
//! Messages use ordinary channels, with subscriptions at the primary. The cluster forwards every
//! message to every node. Sharded channels would avoid this cost, but need Redis 7.
//!
//! # Server requirements
//!
//! * Redis 6.0 or later, or a compatible server (Valkey): a primary, or a cluster.
//! * Permission for scripts, `INFO` and subscriptions; see [`RedisConfig::user`].
//! * Free memory. A full server renews and releases locks and deletes registers, but accepts no new
//!   acquisitions.
//! * A TTL between 100 ms and a year.
//!
//! With this crate's feature `tls`, `RedisConfig::tls` encrypts all connections, also to sentinels
//! and cluster nodes. No request is sent before the server's certificate is verified.
//!
//! # Keys
//!
//! All keys of a namespace share a hash tag. They begin with `{<namespace>}`, or with
//! `{<namespace>}@3` in database 3:
//!
//! * `…:session:<id>` (string): empty. The session lives until this key expires.
//! * `…:sessions` (sorted set): the expiry time of each session.
//! * `…:entries` (hash): `<attempt>` maps to order, version, session, mode and queue; `=<attempt>`
//!   to the value. `!<attempt>` is a tombstone.
//! * `…:index` (sorted set): `<kind>/<name>/<order>/<attempt>`, and each session's items as
//!   `!<session>/…`.
//! * `…:seq` (string): the newest sequence number. Never expires.
//! * `…:register:<kind>/<name>` (hash): a register's version and value. Never expires. The field
//!   `unconfirmed` marks a write or a deletion that the Redis replicas have not confirmed yet.
//! * `…:registers` (sorted set): `<kind>/<name>` of each register, for listings. Never expires. A
//!   listing removes the names of evicted or manually deleted registers. If the set itself is lost,
//!   a register is listed again only after its next write.
//! * `…:register:!format`: the register for the [format
//!   version](leasehold_core::backend::check_format).
//!
//! `sessions`, `entries` and `index` expire soon after the last session, so an unused lock leaves
//! nothing behind. Changes of a queue are published on `…:queue:<kind>/<name>`. Changes of a
//! session's entries and their predecessors are published on
//! `…:predecessor:<session>:<kind>/<name>`.
//!
//! Foreign data in these keys is ignored, but members with a different score break the order of a
//! sorted set. Use the library to release a lock by force. Redis does not report a manually deleted
//! entry, so clients need up to a third of the TTL to notice.
//!
//! Sequence numbers order the entries and the tokens. The next number is the last number plus 1, or
//! the server's clock in microseconds if greater. So numbers keep increasing after a lost counter.
//!
//! # Costs
//!
//! * An uncontended acquisition takes one script, and so does a release. A handoff is the release
//!   and its message.
//! * A session's first waiter in a queue subscribes and lists the queue once. Messages then update
//!   a local replica, shared by all waiters of the session.
//! * Mutexes and elections watch only the predecessor, so a release notifies a single waiting
//!   session. The remaining recipes watch the whole queue, so every waiting session receives every
//!   change.
//! * A session's subscriptions share a connection, which exists only while needed.
//! * A renewal takes one script every third of the TTL.
//! * Redis does not report expired sessions. Each waiting session has a timer to check at the next
//!   possible expiry. The first check removes the expired entries and notifies the waiters.
//!
//! A value is at most 1 MiB.
//!
//! # Sharing a key with Python
//!
//! [`SingleKeyClient`] provides a separate kind of lock: a single key, compatible with redis-py's
//! `Lock`. Use it to share locks with Python programs. These locks have no session, queue or
//! fencing token.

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
