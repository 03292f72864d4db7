//! A PostgreSQL backend for leasehold: a table of leases, with notifications through `NOTIFY`.
//!
//! This crate validates `leasehold_testkit::guide`: like a third-party backend, it uses only the
//! guide and public APIs. So the `leasehold` crate has no feature for PostgreSQL. Add
//! [`PostgresScheme`] to your `leasehold::Connector` instead.
//!
//! ```no_run
//! # async fn example() -> Result<(), leasehold::Error> {
//! let connector = leasehold::Connector::new().scheme(leasehold_postgres::PostgresScheme)?;
//! let coordinator = connector.connect("postgres://app:secret@db/prod?database=app").await?;
//! # Ok(()) }
//! ```
//!
//! # Guarantees and limits
//!
//! Three events can give a lock two holders:
//!
//! * **A failover to an asynchronous standby.** The standby may lack the newest sessions, entries
//!   and sequence numbers, so tokens may also fail to increase. Promote only synchronous standbys,
//!   and set [`PostgresConfig::synchronous_replicas`]. Otherwise raise the coordinator's epoch
//!   after a failover.
//! * **A clock jump.** Sessions expire by the server's wall clock. A forward jump by a TTL ends
//!   every session at once, before the holder's own deadline. Slew the server's clock and never
//!   step it.
//! * **A restored backup.** The effect is the same as for a failover. Raise the coordinator's
//!   epoch.
//!
//! A single server keeps committed data in a crash; the backend rejects a server with `fsync` or
//! `full_page_writes` off. Still, **fence at the resource**: pass the fencing token to the
//! resource, and make it reject tokens below the highest it has seen.
//!
//! # Server requirements
//!
//! * PostgreSQL 12 or later.
//! * Dedicated connections. A pooler in transaction mode does not work.
//! * The layout, `src/layout.sql`, in the database. The first session creates a missing layout,
//!   which needs permission to create a schema.
//! * For a role that does not own the layout: `USAGE` on the schema `leasehold`, `SELECT` and
//!   `USAGE` on its sequence, and `SELECT`, `INSERT`, `UPDATE` and `DELETE` on its tables.
//! * A TTL between 100 ms and a year.
//!
//! There is no TLS yet. A URL that requests TLS (`sslmode=require`) is rejected.

mod backend;
mod config;
mod connection;
mod error;
mod layout;
mod queue;
mod register;
mod scheme;
mod session;

pub use backend::PostgresBackend;
pub use config::PostgresConfig;
pub use scheme::PostgresScheme;
