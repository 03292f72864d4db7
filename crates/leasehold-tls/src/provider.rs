//! Selects the rustls crypto provider.

use std::sync::Arc;

use leasehold_core::backend::{BackendError, BackendErrorKind};
use tokio_rustls::rustls::crypto::{self, CryptoProvider};

/// The providers enabled by Cargo features, in order of preference.
#[allow(deprecated, reason = "the application has chosen ring")]
const ENABLED: &[fn() -> CryptoProvider] = &[
    #[cfg(feature = "aws-lc-rs")]
    crypto::aws_lc_rs::default_provider,
    #[cfg(feature = "ring")]
    crypto::ring::default_provider,
];

/// Returns the installed provider, falling back to one enabled by a feature.
pub(crate) fn provider() -> Result<Arc<CryptoProvider>, BackendError> {
    if let Some(installed) = crypto::CryptoProvider::get_default() {
        return Ok(installed.clone());
    }
    if let Some(create) = ENABLED.first() {
        return Ok(Arc::new(create()));
    }

    let kind = BackendErrorKind::InvalidConfig;
    let remedy =
        "enable leasehold's ring or aws-lc-rs feature, or call CryptoProvider::install_default first";
    Err(BackendError::new(kind, "TLS requires a rustls crypto provider").with_remedy(kind, remedy))
}

/// Installs a process-wide crypto provider, unless one is already installed.
///
/// The provider comes from the `ring` or `aws-lc-rs` feature. Some client crates don't let you pass
/// in a provider, and they panic if none is installed. Call this function before using such a
/// crate.
///
/// # Errors
/// Returns `InvalidConfig` if there is no provider.
pub fn install_provider() -> Result<(), BackendError> {
    let _ = Arc::unwrap_or_clone(provider()?).install_default();
    Ok(())
}
