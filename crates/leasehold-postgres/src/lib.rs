//! The PostgreSQL backend for leasehold, built on a table of leases and `NOTIFY`.
//!
//! To use it, enable the `postgres` feature of the `leasehold` crate. See
//! `leasehold::guide::postgres` for the URL format, required privileges, guarantees and supported
//! versions.
//!
//! ```no_run
//! # async fn example() -> Result<(), leasehold::Error> {
//! let coordinator = leasehold::connect("postgres://app:secret@db/shop/prod").await?;
//! # Ok(()) }
//! ```
//!
//! All data is stored in the `leasehold` schema. The [`schema`] module provides the SQL to create
//! it.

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
