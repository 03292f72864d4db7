//! The system's trusted certificates.

use std::{env, fs};

use tokio_rustls::rustls::pki_types::CertificateDer;

use crate::{bundle, pem};

/// The variable with which a user replaces the system's bundle.
const BUNDLE_VARIABLE: &str = "SSL_CERT_FILE";

/// The system's CA certificates.
#[derive(Default)]
pub(crate) struct SystemAuthorities {
    pub(crate) certificates: Vec<CertificateDer<'static>>,
    /// Names a block that couldn't be used. Users often can't edit this bundle, so the block only
    /// matters once a server turns out to be untrusted.
    pub(crate) problem: Option<String>,
}

impl SystemAuthorities {
    /// Loads the certificates. Blocks the current thread.
    pub(crate) fn load() -> Self {
        let mut certificates = rustls_native_certs::load_native_certs().certs;

        // The loader skips what it cannot read, so read the user's own bundle again.
        let content = env::var_os(BUNDLE_VARIABLE).and_then(|path| fs::read(path).ok()).unwrap_or_default();
        if content.is_empty() {
            return Self { certificates, problem: None };
        }

        match bundle::read(BUNDLE_VARIABLE, &pem::decode_text(&content)) {
            Ok(mut skipped) => {
                skipped.retain(|certificate| !certificates.contains(certificate));
                certificates.extend(skipped);
                Self { certificates, problem: None }
            }
            Err(error) => {
                // A handshake error has its own advice, and no room for more.
                let problem = error.message().split("; ").next().map(str::to_owned);
                Self { certificates, problem }
            }
        }
    }
}
