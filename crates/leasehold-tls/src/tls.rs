//! TLS settings.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use leasehold_core::backend::{BackendError, BackendErrorKind, CredentialFile, ServiceUrl};

use crate::pem;

/// The maximum file size. A bundle of all public CA certificates is about 200 KiB.
const MAX_FILE_BYTES: u64 = 16 << 20;

/// The settings for TLS 1.2 or 1.3 connections.
///
/// By default, the client trusts the system's certificate authorities (CAs) and doesn't present a
/// certificate of its own. A server's certificate must match the host name or IP address of its
/// endpoint. The only ways to override this check are to pin the certificate or to set `sslmode` in
/// a PostgreSQL URL.
///
/// Files are reread for each new connection, so you can rotate certificates without a restart. If a
/// file is missing or partially written, or the key doesn't match the certificate, connections keep
/// using the last usable set of files.
///
/// ```no_run
/// # mod leasehold { pub use leasehold_tls as tls; }
/// use leasehold::tls::Tls;
///
/// let tls = Tls::new()
///     .authorities_file("ca.pem")?
///     .identity_files("client.pem", "client-key.pem")?;
/// # Ok::<(), leasehold_core::backend::BackendError>(())
/// ```
#[derive(Clone, PartialEq, Eq, Default)]
#[must_use]
pub struct Tls {
    /// CA certificates in PEM, or `None` for the system's authorities.
    pub(crate) authorities: Option<Pem>,
    /// `true` if `authorities` has the servers' own certificates instead.
    is_pinned: bool,
    /// Certificates and key, in PEM.
    pub(crate) identity: Option<(Pem, Pem)>,
    pub(crate) server_name: Option<String>,
}

/// Certificates or a key, in PEM.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Pem {
    Given(Arc<[u8]>),
    File(CredentialFile),
}

impl Pem {
    fn given(pem: impl AsRef<[u8]>) -> Self {
        Self::Given(pem.as_ref().into())
    }

    fn open(what: &str, path: &Path) -> Result<Self, BackendError> {
        CredentialFile::open(path, MAX_FILE_BYTES).map(Self::File).map_err(|error| {
            let message = format!("cannot read {}: {error}", CredentialFile::describe(what, path));
            BackendError::new(BackendErrorKind::InvalidConfig, message).with_source(error)
        })
    }

    /// Returns the decoded contents as of the last read.
    fn last(&self) -> Arc<[u8]> {
        match self {
            Self::Given(content) => pem::decode_text(content),
            Self::File(file) => pem::decode_text(&file.last()),
        }
    }
}

/// A snapshot of the configured files' contents.
#[derive(PartialEq)]
pub(crate) struct Contents {
    pub(crate) authorities: Option<Arc<[u8]>>,
    pub(crate) identity: Option<[Arc<[u8]>; 2]>,
}

impl Tls {
    /// Creates settings that trust the system's CAs and don't use a client certificate.
    pub fn new() -> Self {
        Self::default()
    }

    /// Trusts only the given PEM-encoded CA certificates.
    pub fn authorities(mut self, pem: impl AsRef<[u8]>) -> Self {
        self.authorities = Some(Pem::given(pem));
        self.is_pinned = false;
        self
    }

    /// Sets the client certificate and private key for mutual TLS.
    ///
    /// Both must be PEM-encoded. `certificates` is the chain, starting with the client's own
    /// certificate.
    #[doc(alias = "mTLS")]
    pub fn identity(mut self, certificates: impl AsRef<[u8]>, key: impl AsRef<[u8]>) -> Self {
        self.identity = Some((Pem::given(certificates), Pem::given(key)));
        self
    }

    /// Verifies all server certificates against this name or IP address instead of the endpoint's
    /// host.
    ///
    /// This is useful when you connect through a tunnel, or when a whole cluster shares one
    /// certificate. The ZooKeeper backend rejects this setting because its client doesn't support
    /// it.
    pub fn server_name(mut self, name: impl Into<String>) -> Self {
        self.server_name = Some(name.into());
        self
    }

    /// Like [`authorities`](Self::authorities), but reads the CA certificates from a file.
    ///
    /// # Errors
    /// Returns `InvalidConfig` if the file cannot be read.
    pub fn authorities_file(self, path: impl AsRef<Path>) -> Result<Self, BackendError> {
        Ok(Self {
            authorities: Some(Pem::open("the file of trusted certificates", path.as_ref())?),
            is_pinned: false,
            ..self
        })
    }

    /// Reads server certificates from a PEM file and pins them, instead of relying on a CA.
    ///
    /// A server is trusted only if it presents one of these certificates and has the matching
    /// private key. The certificate's issuer, names and validity dates are not checked. The
    /// ZooKeeper backend rejects this setting because its client doesn't support it.
    ///
    /// # Errors
    /// Returns `InvalidConfig` if the file cannot be read.
    pub fn pinned_file(self, path: impl AsRef<Path>) -> Result<Self, BackendError> {
        Ok(Self { is_pinned: true, ..self.authorities_file(path)? })
    }

    /// Reads the [`identity`](Self::identity) from files.
    ///
    /// # Errors
    /// Returns `InvalidConfig` if a file cannot be read.
    pub fn identity_files(
        self,
        certificates: impl AsRef<Path>,
        key: impl AsRef<Path>,
    ) -> Result<Self, BackendError> {
        let certificates = Pem::open("the client certificate file", certificates.as_ref())?;
        let key = Pem::open("the client key file", key.as_ref())?;
        Ok(Self { identity: Some((certificates, key)), ..self })
    }

    /// Creates settings from a URL's TLS options, removing those options from the URL.
    ///
    /// # Errors
    /// Returns `InvalidConfig` if a file cannot be read, both `tls_ca` and `tls_pin` are set, or
    /// only one of `tls_cert` and `tls_key` is set.
    pub fn from_url(url: &mut ServiceUrl) -> Result<Self, BackendError> {
        let mut tls = match (url.take_setting("tls_ca"), url.take_setting("tls_pin")) {
            (None, None) => Self::new(),
            (Some(authorities), None) => Self::new().authorities_file(authorities)?,
            (None, Some(certificates)) => Self::new().pinned_file(certificates)?,
            (Some(_), Some(_)) => {
                let message = "the tls_ca and tls_pin URL options are mutually exclusive";
                return Err(BackendError::new(BackendErrorKind::InvalidConfig, message));
            }
        };

        if let Some(name) = url.take_setting("tls_server_name") {
            tls = tls.server_name(name);
        }

        match (url.take_setting("tls_cert"), url.take_setting("tls_key")) {
            (Some(certificate), Some(key)) => tls.identity_files(certificate, key),
            (None, None) => Ok(tls),
            _ => {
                let message = "the tls_cert and tls_key URL options must be set together";
                Err(BackendError::new(BackendErrorKind::InvalidConfig, message))
            }
        }
    }

    /// Reads the files again.
    pub(crate) async fn read_files(&self) {
        let identity = self.identity.iter().flat_map(|(certificates, key)| [certificates, key]);
        let mut reads = Vec::new();
        for pem in self.authorities.iter().chain(identity) {
            if let Pem::File(file) = pem {
                reads.push(file.read());
            }
        }

        futures_util::future::join_all(reads).await;
    }

    /// Returns the contents as of the last read.
    pub(crate) fn contents(&self) -> Contents {
        Contents {
            authorities: self.authorities.as_ref().map(Pem::last),
            identity: self.identity.as_ref().map(|(certificates, key)| [certificates.last(), key.last()]),
        }
    }

    /// Returns `true` if the servers' certificates are [pinned](Self::pinned_file).
    pub fn is_pinned(&self) -> bool {
        self.is_pinned
    }

    /// Returns `true` if a client certificate is set.
    pub fn has_identity(&self) -> bool {
        self.identity.is_some()
    }

    /// Returns the name that server certificates must match, or `None` if they must match the
    /// endpoint's host.
    pub fn expected_server_name(&self) -> Option<&str> {
        self.server_name.as_deref()
    }
}

/// Omits keys and certificates.
impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tls")
            .field("authorities", &if self.authorities.is_some() { "given" } else { "the system's" })
            .field("is_pinned", &self.is_pinned)
            .field("identity", &self.identity.is_some())
            .field("server_name", &self.server_name)
            .finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unreadable_file_is_named_in_the_error() {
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
    fn debug_output_omits_the_private_key() {
        let tls = Tls::new().identity("certificate", "hunter2");
        assert!(tls.has_identity() && !format!("{tls:?}").contains("hunter2"));
    }
}
