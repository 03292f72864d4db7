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
//!
//! # Layers
//!
//! If you want to read the source, this is how it is organised. Each layer is a directory or a file
//! under `src`, and may import only from the layers listed above it.
//!
//! | Layer | Contents |
//! |---|---|
//! | `tls_settings` | the TLS part of the configuration |
//! | `config` | [`PostgresConfig`] |
//! | `error` | what an error implies about its request |
//! | `schema` | the SQL that creates the schema |
//! | `sql` | statements with their arguments as literals |
//! | `reply` | parsers for replies and notifications |
//! | `connection` | choosing a server, logging in, reconnecting and detecting a promotion |
//! | `layout` | checks of the server and the schema, and the schema's creation |
//! | `store` | the requests of a session, and the read-only connection |
//! | `diagnostics` | status reports for the servers |
//! | `backend` | [`PostgresBackend`], which opens sessions |
//! | `scheme` | [`PostgresScheme`], which creates a backend from a URL |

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
#[cfg(feature = "tls")]
mod tls_settings;

pub use backend::PostgresBackend;
pub use config::PostgresConfig;
pub use scheme::PostgresScheme;
