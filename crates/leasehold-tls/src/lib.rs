//! TLS support for the backends of leasehold: [settings](Tls), the [handshake](TlsClient) and
//! [error causes](TlsErrorKind).
//!
//! Applications configure TLS with URL options, or with [`Tls`] from the crate `leasehold`. The
//! remaining items are for backends.
//!
//! # In URLs
//!
//! | option | value |
//! |---|---|
//! | `tls_ca` | file with the CA certificates to trust instead of the system's |
//! | `tls_pin` | file with the servers' own certificates, to trust instead of any authority |
//! | `tls_cert` | file with the client certificate, followed by its chain |
//! | `tls_key` | file with the client's private key |
//! | `tls_server_name` | name in the servers' certificates, if different from the URL's host |
//!
//! All files are PEM. They are read again for each new connection.

mod certificates;
mod client;
mod error;
mod pem;
mod provider;
mod tls;
mod verification;

pub use certificates::Certificates;
pub use client::TlsClient;
pub use error::TlsErrorKind;
pub use provider::install_provider;
pub use tls::Tls;
#[doc(no_inline)]
pub use tokio_rustls::{client::TlsStream, rustls};
pub use verification::Verification;
