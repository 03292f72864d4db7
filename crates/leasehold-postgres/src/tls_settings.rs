//! The TLS part of the configuration.

use leasehold_core::backend::BackendError;
use leasehold_tls::{Tls, TlsClient, Verification};

/// How strictly TLS is required.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TlsRequirement {
    /// Falls back to TLS if an unencrypted login is refused.
    Allowed,
    /// Falls back to an unencrypted connection if the server has no TLS, or `pg_hba.conf` refuses
    /// it.
    Preferred,
    Required,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TlsSettings {
    pub(crate) tls: Tls,
    pub(crate) requirement: TlsRequirement,
    pub(crate) verification: Verification,
}

impl TlsSettings {
    /// Returns the default settings, which encrypt if the server offers TLS, and verify nothing.
    pub(crate) fn opportunistic() -> Self {
        Self { tls: Tls::new(), requirement: TlsRequirement::Preferred, verification: Verification::None }
    }

    pub(crate) fn client(&self) -> Result<TlsClient, BackendError> {
        TlsClient::with_verification(&self.tls, &["postgresql"], self.verification)
    }
}
