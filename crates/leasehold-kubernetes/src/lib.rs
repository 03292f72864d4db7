//! The Kubernetes backend of leasehold: locks and leader election over `Lease` objects.
//!
//! Applications enable the feature `kubernetes` of the crate `leasehold`. The page
//! `leasehold::guide::kubernetes` has the URL, the rights, the guarantees and the versions.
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
