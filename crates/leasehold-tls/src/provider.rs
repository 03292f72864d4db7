//! The choice of the cryptography.

use std::sync::Arc;

use leasehold_core::backend::{BackendError, BackendErrorKind};
use tokio_rustls::rustls::crypto::{self, CryptoProvider};

/// The providers of the enabled features, in the order of preference.
#[allow(deprecated, reason = "the application has chosen ring")]
const ENABLED: &[fn() -> CryptoProvider] = &[
    #[cfg(feature = "aws-lc-rs")]
    crypto::aws_lc_rs::default_provider,
    #[cfg(feature = "ring")]
    crypto::ring::default_provider,
];

/// Returns the installed provider, or else the provider of a feature.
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

/// Installs the provider of the feature `ring` or `aws-lc-rs` for the process, unless a provider is
/// installed. For client crates that accept no provider, and panic without an installed provider.
///
/// # Errors
/// `InvalidConfig` if there is no provider.
pub fn install_provider() -> Result<(), BackendError> {
    let _ = Arc::unwrap_or_clone(provider()?).install_default();
    Ok(())
}
