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
//!
//! # Layers
//!
//! If you want to read the source, this is how it is organised. Each layer is a directory or a file
//! under `src`, and may import only from the layers listed above it.
//!
//! | Layer | Contents |
//! |---|---|
//! | `error` | the kind and the suggested fix for each failure |
//! | `database` | the file, its companions, and a session's connection on a thread of its own |
//! | `queries` | the queries that sessions and read-only connections share |
//! | `watches` | a session's watches, and the task that serves them |
//! | `reader` | the read-only connection |
//! | `register_writes` | register writes, which share a commit under load |
//! | `store` | the requests of a session |
//! | `backend` | [`SqliteBackend`] and [`SqliteScheme`] |

#[cfg(not(unix))]
compile_error!("leasehold's SQLite backend requires Unix");

mod backend;
mod database;
mod error;
mod queries;
mod reader;
mod register_writes;
mod store;
mod watches;

pub use backend::{SqliteBackend, SqliteScheme};
pub use store::SqliteStore;
