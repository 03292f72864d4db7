//! TLS support for leasehold's backends: [settings](Tls), [handshakes](TlsClient) and [error
//! classification](TlsErrorKind).
//!
//! To configure TLS in an application, use the URL options described in
//! `leasehold::guide::connecting`, or the [`Tls`] type that the `leasehold` crate re-exports. The
//! rest of this crate is for backend authors.

#[doc(hidden)]
pub mod bundle;
mod certificates;
mod client;
mod error;
mod flaw;
#[doc(hidden)]
pub mod pem;
mod provider;
mod system;
mod tls;
mod verification;

pub use certificates::Certificates;
pub use client::TlsClient;
pub use error::TlsErrorKind;
pub use flaw::CertificateFlaw;
pub use provider::install_provider;
pub use tls::Tls;
#[doc(no_inline)]
pub use tokio_rustls::{client::TlsStream, rustls};
pub use verification::Verification;
