//! The system's trusted certificates.

use std::{env, fs};

use leasehold_core::backend::BackendError;
use tokio_rustls::rustls::pki_types::CertificateDer;

use crate::{bundle, pem};

/// The variable with which a user replaces the system's bundle.
const BUNDLE_VARIABLE: &str = "SSL_CERT_FILE";

/// Loads the system's CA certificates. Blocks the current thread.
pub(crate) fn system_authorities() -> Result<Vec<CertificateDer<'static>>, BackendError> {
    let mut authorities = rustls_native_certs::load_native_certs().certs;

    // The loader skips what it cannot read, so read the user's own bundle again.
    let content = env::var_os(BUNDLE_VARIABLE).and_then(|path| fs::read(path).ok()).unwrap_or_default();
    if !content.is_empty() {
        let mut skipped = bundle::read(BUNDLE_VARIABLE, &pem::decode_text(&content))?;
        skipped.retain(|certificate| !authorities.contains(certificate));
        authorities.extend(skipped);
    }
    Ok(authorities)
}
