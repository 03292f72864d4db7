//! The Kubernetes backend for leasehold. It implements locks and leader election using `Lease`
//! objects.
//!
//! To use it, enable the `kubernetes` feature of the `leasehold` crate. See
//! `leasehold::guide::kubernetes` for the URL format, required permissions, guarantees and
//! supported versions.
//!
//! ```no_run
//! # async fn example() -> Result<(), leasehold::Error> {
//! let coordinator = leasehold::connect("kubernetes://locks/billing").await?;
//! # Ok(()) }
//! ```
//!
//! # Requests
//!
//! - Acquiring and releasing a lock takes four requests: create, patch, list and delete. Waiting
//!   adds a list request, and a patch for `kubectl` if you then hold the lock for over a second.
//! - Writing a register takes one to three requests, or five for a guarded write.
//! - One list request reads up to 128 queues or `Once` records. Any other register takes a request
//!   of its own, which always returns the value, because the value is part of the Lease's metadata.
//! - Watching the registers under a prefix lists all registers twice per TTL, in pages of up to
//!   500. In between, each change takes one request, and a read-only connection sees no changes.
//! - A session is renewed three times per TTL. Each renewal takes one request, plus a list request
//!   and a few reads if the session has locks.

mod backend;
mod cache;
mod config;
mod connection;
mod diagnostics;
mod layout;
mod lease;
mod store;

pub use backend::{KubernetesBackend, KubernetesScheme};
pub use config::KubernetesConfig;

type Result<T> = std::result::Result<T, leasehold_core::backend::BackendError>;
