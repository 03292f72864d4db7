//! The SQLite backend of leasehold: locks between the processes of one machine, without a server.
//!
//! Applications enable the feature `sqlite-bundled` of the crate `leasehold`. The page
//! `leasehold::guide::sqlite` has the URL, the rights, the guarantees and the versions.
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
