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
