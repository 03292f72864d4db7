//! The SQLite backend for leasehold, which coordinates processes on one machine without a server.
//!
//! To use it, enable the `sqlite-bundled` feature of the `leasehold` crate. See
//! `leasehold::guide::sqlite` for the URL format, required permissions, guarantees and supported
//! versions.
//!
//! ```no_run
//! # async fn example() -> Result<(), leasehold::Error> {
//! let coordinator = leasehold::connect("sqlite:///var/lib/app/locks.db").await?;
//! # Ok(()) }
//! ```

#[cfg(not(unix))]
compile_error!("leasehold's SQLite backend requires Unix");

mod backend;
mod database;
mod error;
mod queries;
mod reader;
mod store;
mod watches;

pub use backend::{SqliteBackend, SqliteScheme};
pub use store::SqliteStore;
