//! The PostgreSQL backend of leasehold: a table of leases, with notifications through `NOTIFY`.
//!
//! Enable the feature `postgres` or `postgres-tls` of the crate `leasehold`, and connect:
//!
//! ```no_run
//! # async fn example() -> Result<(), leasehold::Error> {
//! let coordinator = leasehold::connect("postgres://app:secret@db/shop/prod").await?;
//! # Ok(()) }
//! ```
//!
//! # URLs
//!
//! ```text
//! postgres://USER:PASSWORD@HOST:PORT,HOST:PORT/DATABASE/NAMESPACE?OPTION=VALUE&…
//! postgresql:///DATABASE?host=/var/run/postgresql
//! ```
//!
//! Without its namespace, a URL means the same as for `psql`. Every part is optional. An option
//! overrides the same part of the URL, and the URL overrides the variable. Among several hosts, the
//! backend selects the server that accepts writes.
//!
//! `psql` knows neither namespaces nor leasehold's own options. If you use them, keep this URL
//! apart from the application's `DATABASE_URL`.
//!
//! | Option | Variable | Default |
//! |---|---|---|
//! | `host` | `PGHOST` | the Unix socket in `/var/run/postgresql`; on macOS, in `/tmp` |
//! | `port` | `PGPORT` | 5432 |
//! | `user` | `PGUSER` | the operating system's user |
//! | `password` | `PGPASSWORD` | none |
//! | `dbname` | `PGDATABASE` | the user's name |
//! | `application_name` | `PGAPPNAME` | `leasehold` |
//! | `connect_timeout` | `PGCONNECT_TIMEOUT` | 5 seconds, for all hosts together; 0 is no limit |
//! | `target_session_attrs` | `PGTARGETSESSIONATTRS` | `any`; refused: `read-only`, `standby` |
//! | `sslmode` | `PGSSLMODE`, `PGREQUIRESSL` | `prefer` |
//! | `sslrootcert` | `PGSSLROOTCERT` | `~/.postgresql/root.crt`, if present |
//! | `sslcert`, `sslkey` | `PGSSLCERT`, `PGSSLKEY` | likewise `postgresql.crt`, `postgresql.key` |
//! | `channel_binding` | `PGCHANNELBINDING` | `prefer` |
//! | `ssl` | | none; `true` means `sslmode=require`, as for `psql` |
//! | `options` | | none; goes to the server, but the backend's own settings take precedence |
//! | [`synchronous_replicas`](PostgresConfig::synchronous_replicas) | | `false` |
//! | [`create_schema`](PostgresConfig::create_schema) | | `true` |
//!
//! The options of all services also work: `ttl`, `request_timeout`, `epoch`, `password_file` and
//! `password_env`.
//!
//! These options of other clients are **ignored**:
//!
//! * `schema`, `currentSchema`, and `search_path`, also in `options`. So all schemas of a database
//!   share the same locks. Give each tenant a namespace.
//! * `pgbouncer`, `supa`, `workaround`, `uselibpqcompat`, `connection_limit`, `pool_timeout`,
//!   `statement_cache_size` and `statement-cache-capacity`.
//! * `keepalives`, `keepalives_idle`, `keepalives_interval`, `keepalives_count`,
//!   `tcp_user_timeout`, `client_encoding` and `fallback_application_name`.
//!
//! Any further option is refused, unless it describes what the backend does anyway, such as
//! `gssencmode=disable`. A further variable is refused if it changes the
//! server or the security of a connection, such as `PGSERVICE`, `PGHOSTADDR` or `PGSSLCRL`.
//! Session settings (`PGOPTIONS`, `PGTZ`) do not apply, and `~/.pgpass` is not read.
//!
//! # TLS
//!
//! | `sslmode` | Encryption | Check of the server's certificate |
//! |---|---|---|
//! | `disable` | never | |
//! | `allow` | if the login without TLS is refused | the issuer, given a root certificate |
//! | `prefer` | unless the handshake or the login fails | the issuer, given a root certificate |
//! | `require` | always | the issuer, given a root certificate |
//! | `verify-ca` | always | the issuer |
//! | `verify-full` | always | the issuer and the host |
//!
//! Only `verify-full` and `channel_binding=require` stop every false server. `sslrootcert=system`
//! trusts the operating system's authorities, and implies `verify-full`. A Unix socket has no TLS.
//!
//! Without the feature `postgres-tls`, `allow` and `prefer` never encrypt, and a URL that needs TLS
//! is refused.
//!
//! The backend is stricter than `psql` in these points:
//!
//! * A file that the URL or a variable names must exist.
//! * A verified certificate and a client certificate must have X.509 version 3.
//! * `verify-full` needs the host in the `subjectAltName`, not only in the common name.
//! * A key on the curve P-521 does not work. Channel binding does not work with a certificate that
//!   is signed with RSA-PSS, or with ECDSA and SHA-512.
//!
//! # Guarantees and limits
//!
//! Five events can give a lock two holders:
//!
//! * **A failover to an asynchronous standby.** The standby may lack the newest sessions, entries
//!   and tokens. Promote only [synchronous standbys](#synchronous-standbys), or raise the
//!   coordinator's epoch after a failover.
//! * **A restored backup.** The effect is the same. Raise the epoch.
//! * **Two primaries.** Stop the old primary before you promote a standby. A new session refuses a
//!   URL with two primaries, but only if the second answers within 1.5 seconds.
//! * **A clock jump.** Sessions expire by the server's wall clock. A forward jump can end a session
//!   before the holder's own deadline. Slew the server's clock and never step it.
//! * **A crash of the server's machine, with `fsync` or `full_page_writes` off.** Sessions warn of
//!   these settings. Some storage is safe without them: Neon's, and ZFS for `full_page_writes`.
//!
//! Any other crash loses no grant and no token: both are durable before the holder sees them. A
//! session's own release may commit asynchronously. A crash or a failover can bring the released
//! entry back, which delays waiters but grants nothing. The session then removes the entry again,
//! or expires.
//!
//! To protect data from a former holder, use the [fence](leasehold_core::fencing#in-postgresql).
//!
//! # The schema and its rights
//!
//! The backend needs PostgreSQL 12 or later, and no extension. All its data is in the schema
//! `leasehold`, which the first session creates. With migrations, or for a role that may not create
//! a schema, let the database's owner run the SQL of the module [`schema`]:
//!
//! ```sh
//! leasehold schema --grant app | psql -v ON_ERROR_STOP=1 "$OWNER_URL"
//! ```
//!
//! `?create_schema=false` in the URL turns the automatic creation off. If a session has created the
//! schema, its role owns the schema, and must run the grants for further roles.
//!
//! Do not let a short-lived login create the schema: `DROP OWNED` would drop the records of
//! completed jobs. Tokens still rise, because a new schema starts them at the server's clock.
//!
//! The functions run with the caller's rights. The rights cover all namespaces of the database.
//!
//! # Superusers
//!
//! A role that can change the schema can put code there, which then runs with the caller's rights.
//! So a superuser is refused, also for looking, if a lesser role owns a part of the schema or has
//! the right `CREATE`, `TRIGGER` or `REFERENCES` there. The error names the role to use instead.
//! Each new connection makes this check. The administrators of hosted services are no superusers,
//! and are not checked: use the application's role there too. The creation of the schema revokes
//! these three rights again, if `ALTER DEFAULT PRIVILEGES` has granted them.
//!
//! A new owner passes the check, but does not remove planted code. To take a schema over, drop it
//! and create it again.
//!
//! # Connections and notifications
//!
//! A session has two connections, for any number of locks: the first for requests, and the second
//! for renewals and `LISTEN`. Concurrent acquisitions of a session share commits, in batches of up
//! to 64. Releases do the same.
//!
//! A commit with `NOTIFY` blocks all such commits of the server, also the application's, and wakes
//! every listener of the database. So the release of a mutex notifies only the next waiter and the
//! sessions that watch the queue. An uncontended lock sends no notification.
//!
//! # Poolers
//!
//! The backend detects a pooler such as PgBouncer, and works in transaction and session mode. A
//! session then has a single connection, and leaves no state on the server's connections.
//!
//! Sessions [poll](leasehold_core::backend::replica::ReplicaSource::needs_polling) there instead of
//! listening. So a handoff takes longer, and waiters, holders and watchers cost statements even if
//! nothing changes. Renewals wait for a place in the pool, so a pool that stays exhausted costs the
//! locks. Give leasehold its own pool, or connect directly.
//!
//! Behind Pgpool-II, each request asks for the primary. Keep its query cache off.
//!
//! # Synchronous standbys
//!
//! A grant waits for the standbys in `synchronous_standby_names`, whatever the default of
//! `synchronous_commit` is. If only these standbys are promoted, a failover keeps all locks and
//! tokens. Declare this with [`PostgresConfig::synchronous_replicas`]. A handoff costs a further
//! commit on such a server, so a replaced primary grants nothing. Without the declaration, a
//! session that is older than `synchronous_standby_names` lacks this protection.
//!
//! While the required standbys are down, nothing is granted and no renewal is confirmed. Holders
//! lose their locks at the deadline, `lock` waits, and connecting fails with `Unavailable`. Clients
//! send no request on a new connection while earlier commits wait, so blocked server processes do
//! not pile up. This needs `track_activities`, which is on by default.
//! Cancelling a blocked commit causes no grant.
//!
//! # Logical replication
//!
//! Logical replication copies neither new tables nor sequences.
//!
//! * Under a publication `FOR ALL TABLES`, a new table would stop the subscribers. So a session
//!   creates no schema there. Create the schema on the subscribers first, and refresh their
//!   subscriptions afterwards.
//! * Tokens come from a sequence. Before clients move to a subscriber, let the subscriber catch up,
//!   and run `SELECT leasehold.advance_revision()` there. A session that finds the sequence behind
//!   the copied rows fails with `Corrupt`.
//!
//! # Administration by SQL
//!
//! Prefer `leasehold who` and `leasehold force-release`, which can ask the holder first. Without
//! the command, this query lists each queue in order:
//!
//! ```sql
//! SELECT queue, attempt, mode, session, expires_at
//! FROM leasehold.entries JOIN leasehold.sessions ON id = session ORDER BY queue, entry_order;
//! ```
//!
//! * `SELECT leasehold.remove_entry(queue, attempt)` removes an entry, and notifies the sessions.
//! * `SELECT leasehold.close_session(id)` ends a session, and removes a batch of its rows. Repeat
//!   the call while the result is true.
//! * `SELECT leasehold.sweep()` does the same for an expired session. Live sessions call this by
//!   themselves.
//!
//! Run each call in its own transaction, under `READ COMMITTED`. A plain `DELETE` notifies no
//! session, so holders and waiters notice the change only within a TTL.

mod backend;
mod config;
mod connection;
mod diagnostics;
mod error;
mod layout;
mod reply;
pub mod schema;
mod scheme;
mod sql;
mod store;

pub use backend::PostgresBackend;
pub use config::PostgresConfig;
pub use scheme::PostgresScheme;
