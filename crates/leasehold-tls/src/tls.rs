//! TLS settings.

use std::fmt;
use std::path::Path;

use leasehold_core::{BackendError, BackendErrorKind, ServiceUrl};

/// The settings for TLS 1.2 or 1.3 connections.
///
/// By default, the client trusts the system's certificate authorities and sends no certificate. A
/// server's certificate must match the host name or IP address of its endpoint. Verification cannot
/// be disabled.
///
/// ```no_run
/// # mod leasehold { pub use leasehold_tls as tls; }
/// use leasehold::tls::Tls;
///
/// let tls = Tls::new()
///     .authorities_file("ca.pem")?
///     .identity_files("client.pem", "client-key.pem")?;
/// # Ok::<(), leasehold_core::BackendError>(())
/// ```
#[derive(Clone, PartialEq, Eq, Default)]
#[must_use]
pub struct Tls {
    /// CA certificates in PEM, or `None` for the system's authorities.
    pub(crate) authorities: Option<Vec<u8>>,
    /// Certificates and key, in PEM.
    pub(crate) identity: Option<(Vec<u8>, Vec<u8>)>,
    pub(crate) server_name: Option<String>,
}

impl Tls {
    /// Creates settings that trust the system's authorities and have no client certificate.
    pub fn new() -> Self {
        Self::default()
    }

    /// Trusts only the given CA certificates, in PEM.
    pub fn authorities(mut self, pem: impl Into<Vec<u8>>) -> Self {
        self.authorities = Some(pem.into());
        self
    }

    /// Sets the client certificate and its private key, both in PEM. `certificates` is the chain,
    /// starting with the client's own certificate.
    pub fn identity(mut self, certificates: impl Into<Vec<u8>>, key: impl Into<Vec<u8>>) -> Self {
        self.identity = Some((certificates.into(), key.into()));
        self
    }

    /// Sets the name or IP address that all server certificates must match, instead of the host.
    ///
    /// Useful behind a tunnel, or when a cluster shares a certificate. The ZooKeeper backend
    /// rejects this setting, because its client has no support for it.
    pub fn server_name(mut self, name: impl Into<String>) -> Self {
        self.server_name = Some(name.into());
        self
    }

    /// Reads the [`authorities`](Self::authorities) from a file.
    ///
    /// # Errors
    /// `InvalidConfig` if the file cannot be read.
    pub fn authorities_file(self, path: impl AsRef<Path>) -> Result<Self, BackendError> {
        Ok(self.authorities(read(path.as_ref())?))
    }

    /// Reads the [`identity`](Self::identity) from files.
    ///
    /// # Errors
    /// `InvalidConfig` if a file cannot be read.
    pub fn identity_files(
        self,
        certificates: impl AsRef<Path>,
        key: impl AsRef<Path>,
    ) -> Result<Self, BackendError> {
        Ok(self.identity(read(certificates.as_ref())?, read(key.as_ref())?))
    }

    /// Creates settings from a URL's TLS options, and removes these options from the URL.
    ///
    /// # Errors
    /// `InvalidConfig` if a file cannot be read, or only one of `tls_cert` and `tls_key` is set.
    pub fn from_url(url: &mut ServiceUrl) -> Result<Self, BackendError> {
        let mut tls = Self::new();
        if let Some(authorities) = url.take_option("tls_ca") {
            tls = tls.authorities_file(authorities)?;
        }
        if let Some(name) = url.take_option("tls_server_name") {
            tls = tls.server_name(name);
        }
        match (url.take_option("tls_cert"), url.take_option("tls_key")) {
            (Some(certificate), Some(key)) => tls.identity_files(certificate, key),
            (None, None) => Ok(tls),
            _ => {
                let message = "the URL's options tls_cert and tls_key must be set together";
                Err(BackendError::new(BackendErrorKind::InvalidConfig, message))
            }
        }
    }

    /// Returns the client's certificate chain and private key, in PEM.
    pub fn client_identity(&self) -> Option<(&[u8], &[u8])> {
        self.identity.as_ref().map(|(certificates, key)| (&**certificates, &**key))
    }

    /// Returns `true` if a client certificate is set.
    pub fn has_identity(&self) -> bool {
        self.identity.is_some()
    }

    /// Returns the name that server certificates must match, or `None` if the host is used.
    pub fn expected_server_name(&self) -> Option<&str> {
        self.server_name.as_deref()
    }
}

/// Shows neither keys nor certificates.
impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tls")
            .field("authorities", &if self.authorities.is_some() { "given" } else { "the system's" })
            .field("identity", &self.identity.is_some())
            .field("server_name", &self.server_name)
            .finish()
    }
}

fn read(path: &Path) -> Result<Vec<u8>, BackendError> {
    std::fs::read(path).map_err(|error| {
        let message = format!("cannot read {}: {error}", path.display());
        BackendError::new(BackendErrorKind::InvalidConfig, message).with_source(error)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_cannot_be_read_is_named() {
        let error = Tls::new().authorities_file("/nowhere/ca.pem").unwrap_err();
        assert!(error.to_string().contains("/nowhere/ca.pem"), "{error}");
        assert_eq!(error.kind(), BackendErrorKind::InvalidConfig);
    }

    #[test]
    fn tls_options_are_read_from_a_url() {
        let from = |options: &str| {
            let mut url = ServiceUrl::parse(&format!("a://b?{options}")).unwrap();
            Tls::from_url(&mut url).and_then(|tls| url.finish().map(|()| tls))
        };
        assert_eq!(from("").unwrap(), Tls::new());
        assert_eq!(from("tls_server_name=etcd.internal").unwrap(), Tls::new().server_name("etcd.internal"));
        for (options, named) in [
            ("tls_ca=/nowhere/ca.pem", "/nowhere/ca.pem"),
            ("tls_cert=a.pem", "tls_key"),
            ("tls_key=a.pem", "tls_cert"),
            ("tls_cert=/nowhere/a.pem&tls_key=b", "/nowhere/a.pem"),
        ] {
            let error = from(options).unwrap_err();
            assert!(error.to_string().contains(named), "{error}");
        }
    }

    #[test]
    fn no_key_is_shown() {
        let tls = Tls::new().identity("certificate", "hunter2");
        assert!(tls.has_identity() && !format!("{tls:?}").contains("hunter2"));
    }
}
