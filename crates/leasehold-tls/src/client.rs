//! Opens TLS connections and diagnoses failed handshakes.
//!
//! # Implementation
//!
//! The certificates and key are parsed when the backend is created, and any problems are reported
//! then. Each connection rereads the files. New contents replace `current` only if they parse and
//! the key matches, so `current` is always usable.
//!
//! Client crates that handle TLS themselves do not reliably report why a handshake failed, so
//! [`TlsClient::diagnose`] opens test connections to find out. It also sends a harmless request and
//! reads the reply, because a TLS 1.3 server only checks the client certificate after the client
//! has finished the handshake.

use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use futures_util::future::join_all;
use leasehold_core::backend::sync::Mutex;
use leasehold_core::backend::{BackendError, BackendErrorKind, Endpoint};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::SignatureScheme;
use tokio_rustls::rustls::pki_types::ServerName;

use crate::certificates::{Certificates, invalid};
use crate::error::TlsErrorKind;
use crate::flaw::CertificateFlaw;
use crate::system::SystemAuthorities;
use crate::tls::Tls;
use crate::verification::Verification;

/// The maximum duration of a diagnosis.
const DIAGNOSIS_TIMEOUT: Duration = Duration::from_secs(2);

/// A TLS connector with validated settings.
#[derive(Clone)]
pub struct TlsClient {
    tls: Tls,
    /// The system's authorities, if they are used. Loaded once.
    system: Arc<SystemAuthorities>,
    protocols: Arc<[Vec<u8>]>,
    /// `None` selects the default rustls verifier.
    verification: Option<Verification>,
    current: Arc<Mutex<Arc<Certificates>>>,
    server_name: Option<ServerName<'static>>,
}

impl TlsClient {
    /// Validates the settings and creates a client.
    ///
    /// `protocols` lists the service's ALPN protocols, such as `h2`.
    ///
    /// # Errors
    /// Returns `InvalidConfig` if a setting is invalid or there is no crypto provider. The error
    /// identifies the setting but never includes the private key.
    pub fn new(tls: &Tls, protocols: &[&str]) -> Result<Self, BackendError> {
        Self::create(tls, protocols, None)
    }

    /// Like [`new`](Self::new), but lets you choose how strictly servers are
    /// verified.
    ///
    /// ```
    /// use leasehold_tls::{Tls, TlsClient, Verification};
    ///
    /// let client = TlsClient::with_verification(&Tls::new(), &[], Verification::None)?;
    /// # Ok::<(), leasehold_core::backend::BackendError>(())
    /// ```
    ///
    /// # Errors
    /// Same as [`new`](Self::new).
    pub fn with_verification(
        tls: &Tls,
        protocols: &[&str],
        verification: Verification,
    ) -> Result<Self, BackendError> {
        Self::create(tls, protocols, Some(verification))
    }

    fn create(
        tls: &Tls,
        protocols: &[&str],
        verification: Option<Verification>,
    ) -> Result<Self, BackendError> {
        let verification = if tls.is_pinned() { Some(Verification::Pinned) } else { verification };
        let uses_system = tls.authorities.is_none() && verification != Some(Verification::None);
        let system = if uses_system { Arc::new(SystemAuthorities::load()) } else { Arc::default() };
        if let Some(problem) = &system.problem
            && system.certificates.is_empty()
        {
            return Err(BackendError::new(BackendErrorKind::InvalidConfig, problem.clone()));
        }

        let protocols: Arc<[_]> = protocols.iter().map(|protocol| protocol.as_bytes().to_vec()).collect();
        let certificates =
            Certificates::parse(tls.contents(), &system.certificates, &protocols, verification)?;
        let current = Arc::new(Mutex::new(Arc::new(certificates)));

        let mut server_name = None;
        if let Some(name) = &tls.server_name {
            let parsed = ServerName::try_from(name.clone())
                .map_err(|error| invalid(format!("invalid TLS server name {name:?}"), error))?;
            server_name = Some(parsed);
        }

        Ok(Self { tls: tls.clone(), system, protocols, verification, current, server_name })
    }

    /// Rereads the certificate and key files and returns their contents. If the files are currently
    /// unusable, this falls back on the last usable certificates.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn certificates(&self) -> Arc<Certificates> {
        self.tls.read_files().await;

        let mut current = self.current.lock();
        let contents = self.tls.contents();
        if contents != current.contents
            && let Ok(changed) =
                Certificates::parse(contents, &self.system.certificates, &self.protocols, self.verification)
        {
            *current = Arc::new(changed);
        }
        current.clone()
    }

    /// Checks that `host` can be matched against a certificate.
    ///
    /// # Errors
    /// Returns `InvalidConfig` unless `host` is a DNS name or an IP address without brackets.
    pub fn check_host(&self, host: &str) -> Result<(), BackendError> {
        let checked = ServerName::try_from(host.to_owned()).map(drop);
        checked.map_err(|error| invalid(format!("the host {host:?} is not a valid TLS server name"), error))
    }

    /// Performs the TLS handshake with `host`.
    ///
    /// `host` must be a DNS name or an IP address without brackets. `server` is the label to use in
    /// error messages.
    ///
    /// # Errors
    /// If the handshake fails, the error's source is a [`TlsErrorKind`]. See
    /// [`TlsErrorKind::backend_kind`] for the kind of error you get in each case. If `host` is
    /// invalid, the error is `InvalidConfig` and has no such source.
    ///
    /// # Cancel safety
    /// Dropping the future closes the connection.
    pub async fn connect(
        &self,
        server: &str,
        host: &str,
        socket: TcpStream,
    ) -> Result<TlsStream<TcpStream>, BackendError> {
        let name = match &self.server_name {
            Some(name) => name.clone(),
            None => ServerName::try_from(host.to_owned()).map_err(|error| {
                invalid(format!("{server}: the host is not a valid TLS server name"), error)
            })?,
        };

        let config = self.certificates().await.config.clone();
        let connector = TlsConnector::from(config);
        connector.connect(name, socket).await.map_err(|error| self.handshake_error(server, &error))
    }

    /// Converts an I/O error from the handshake, or from the first read after it, into a backend
    /// error.
    pub fn handshake_error(&self, server: &str, error: &io::Error) -> BackendError {
        let kind = TlsErrorKind::of(error, self.tls.has_identity());
        if let Some(flaw) = CertificateFlaw::of(error) {
            let explained =
                BackendError::new(kind.backend_kind(), format!("{server}: its certificate {flaw}"));
            return explained.with_source(kind).with_remedy(kind.backend_kind(), flaw.remedy());
        }

        // Append the text from rustls where it adds information.
        let detail = match kind {
            TlsErrorKind::UntrustedIssuer if let Some(problem) = &self.system.problem => {
                format!("; {problem}")
            }
            TlsErrorKind::ServerNotTls
            | TlsErrorKind::UntrustedIssuer
            | TlsErrorKind::ClientCertificateRequired
            | TlsErrorKind::ClientCertificateRejected
            | TlsErrorKind::HandshakeRefused => String::new(),
            _ => format!(": {error}"),
        };
        let error =
            BackendError::new(kind.backend_kind(), format!("{server}: {kind}{detail}")).with_source(kind);

        if let Some(refusal) = self.error_in_changed_files() {
            let remedy = format!("fix the TLS files, whose last change was ignored: {}", refusal.message());
            return error.with_remedy(kind.backend_kind(), &remedy);
        }

        match kind {
            TlsErrorKind::UntrustedIssuer if self.tls.is_pinned() => error.with_remedy(
                kind.backend_kind(),
                "if the server has a new certificate, add it to the tls_pin file",
            ),
            TlsErrorKind::ClientCertificateRequired => {
                error.with_remedy(kind.backend_kind(), "set the tls_cert and tls_key URL options")
            }
            TlsErrorKind::HandshakeRefused if !self.supports_p521() => error.with_remedy(
                kind.backend_kind(),
                "if the server has a P-521 key (etcd --auto-tls), use aws-lc-rs instead of ring; \
                 otherwise, check the tls_cert and tls_key URL options",
            ),
            TlsErrorKind::HandshakeRefused if !self.tls.has_identity() => error.with_remedy(
                kind.backend_kind(),
                "if the server requires a certificate, set the tls_cert and tls_key URL options",
            ),
            _ => error,
        }
    }

    /// Returns the reason why [`certificates`](Self::certificates) has fallen back on older ones.
    fn error_in_changed_files(&self) -> Option<BackendError> {
        let contents = self.tls.contents();
        if contents == self.current.lock().contents {
            return None;
        }
        Certificates::parse(contents, &self.system.certificates, &self.protocols, self.verification).err()
    }

    /// Returns `true` if the crypto provider can verify a server that has a P-521 key.
    fn supports_p521(&self) -> bool {
        let algorithms = self.current.lock().config.crypto_provider().signature_verification_algorithms;
        algorithms.supported_schemes().contains(&SignatureScheme::ECDSA_NISTP521_SHA512)
    }

    /// Connects to all `endpoints` and checks for TLS errors. If several endpoints have a TLS
    /// error, this returns the error for the one listed first.
    ///
    /// Error messages start with `what` and the endpoint. `greeting` must be a valid first request
    /// that the server will reply to. Servers are ignored if they do not reply within two seconds
    /// or `limit`, whichever is shorter.
    ///
    /// # Panics
    /// Panics if polled outside of a Tokio runtime.
    ///
    /// # Cancel safety
    /// Dropping the future closes the connections.
    pub async fn diagnose(
        &self,
        what: &str,
        endpoints: &[Endpoint],
        greeting: &[u8],
        limit: Duration,
    ) -> Option<BackendError> {
        let limit = DIAGNOSIS_TIMEOUT.min(limit);
        let probes =
            endpoints.iter().map(|endpoint| timeout(limit, self.diagnose_server(what, endpoint, greeting)));

        let answered_in_time = join_all(probes).await.into_iter().filter_map(Result::ok);
        answered_in_time.flatten().next()
    }

    async fn diagnose_server(
        &self,
        what: &str,
        endpoint: &Endpoint,
        greeting: &[u8],
    ) -> Option<BackendError> {
        let server = &format!("{what} at {endpoint}");
        let socket = TcpStream::connect(endpoint.address()).await.ok()?;

        let refused = match self.connect(server, endpoint.host().name(), socket).await {
            Ok(mut stream) => {
                let greeted = async {
                    stream.write_all(greeting).await?;
                    stream.flush().await
                };
                // Read even if the write fails: the server may have sent an alert and disconnected.
                let _ = greeted.await;

                let Err(error) = stream.read(&mut [0; 1]).await else { return None };
                self.handshake_error(server, &error)
            }
            Err(error) => error,
        };

        // The caller already knows that the server is unavailable.
        if refused.kind() == BackendErrorKind::Unavailable { None } else { Some(refused) }
    }
}

impl fmt::Debug for TlsClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TlsClient")
            .field("server_name", &self.server_name)
            .field("has_identity", &self.tls.has_identity())
            .finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_encrypted_key_is_rejected_with_a_hint() {
        for key in [
            "-----BEGIN ENCRYPTED PRIVATE KEY-----",
            "-----BEGIN RSA PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED",
        ] {
            let error = TlsClient::new(&Tls::new().identity("x", key), &[]).map(drop).unwrap_err();
            assert!(error.to_string().contains("openssl pkey"), "{error}");
        }
    }

    #[test]
    fn invalid_settings_are_rejected_without_connecting() {
        for tls in [
            Tls::new().authorities(""),
            Tls::new().authorities("-----BEGIN CERTIFICATE-----\nAA\n-----END CERTIFICATE-----\n"),
            Tls::new().identity("x", "y"),
            Tls::new().identity("certificate", "hunter2"),
            Tls::new().server_name("no name"),
        ] {
            let error = TlsClient::new(&tls, &[]).map(drop).unwrap_err();
            assert_eq!(error.kind(), BackendErrorKind::InvalidConfig, "{tls:?}: {error}");
            assert!(!format!("{error:?}").contains("hunter2"));
        }
    }
}
