//! The PostgreSQL backend of leasehold: a table of leases, with notifications through `NOTIFY`.
//!
//! Applications enable the feature `postgres` of the crate `leasehold`. The page
//! `leasehold::guide::postgres` has the URL, the rights, the guarantees and the versions.
//!
//! ```no_run
//! # async fn example() -> Result<(), leasehold::Error> {
//! let coordinator = leasehold::connect("postgres://app:secret@db/shop/prod").await?;
//! # Ok(()) }
//! ```
//!
//! All data is in the schema `leasehold`. The module [`schema`] has its SQL.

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
