//! TLS connections and diagnosis of their failures.
//!
//! # Implementation
//!
//! Certificates and keys are parsed once, so creating the backend reports any problem with them.
//! The crypto provider is private to the client, and independent of the process-wide provider.
//!
//! Client crates with their own TLS support do not reliably report why a handshake failed. So
//! [`TlsClient::diagnose`] opens test connections. With TLS 1.3, the server checks the client
//! certificate after the client has finished the handshake. The test therefore also sends a
//! harmless request and reads the reply.

use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use futures_util::future::join_all;
use leasehold_core::{BackendError, BackendErrorKind};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, TrustAnchor};
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

use crate::error::TlsErrorKind;
use crate::pem;
use crate::tls::Tls;

/// The maximum duration of a diagnosis.
const DIAGNOSIS_TIMEOUT: Duration = Duration::from_secs(2);

/// A TLS connector with validated settings.
#[derive(Clone)]
pub struct TlsClient {
    connector: TlsConnector,
    authorities: Arc<[TrustAnchor<'static>]>,
    authorities_pem: Arc<str>,
    server_name: Option<ServerName<'static>>,
    has_identity: bool,
}

impl TlsClient {
    /// Validates the settings and creates a client. `protocols` are the service's ALPN protocols,
    /// such as `h2`.
    ///
    /// # Errors
    /// `InvalidConfig` if a setting is invalid. The error names the setting, and never contains the
    /// key.
    pub fn new(tls: &Tls, protocols: &[&str]) -> Result<Self, BackendError> {
        let authorities = match &tls.authorities {
            Some(pem) => certificates("the authorities' certificates", pem)?,
            None => rustls_native_certs::load_native_certs().certs,
        };
        let authorities_pem = pem::encode_certificates(&authorities).into();
        let mut trusted = RootCertStore::empty();
        trusted.add_parsable_certificates(authorities);
        if trusted.is_empty() {
            let message = "there is no authority to trust: the system has none, and none were given";
            return Err(BackendError::new(BackendErrorKind::InvalidConfig, message));
        }
        let anchors = trusted.roots.clone().into();
        let provider = Arc::new(ring::default_provider());
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(|error| invalid("TLS cannot be used", error))?
            .with_root_certificates(trusted);
        let mut config = match &tls.identity {
            Some((_, key)) if pem::is_encrypted(key) => {
                let message = "the client key has a passphrase; write an unencrypted copy with `openssl pkey -in KEY -out COPY`";
                return Err(BackendError::new(BackendErrorKind::InvalidConfig, message));
            }
            Some((chain, key)) => {
                let key = PrivateKeyDer::from_pem_slice(key)
                    .map_err(|error| invalid("the client key is not a private key in PEM", error))?;
                builder
                    .with_client_auth_cert(certificates("the client certificate", chain)?, key)
                    .map_err(|error| invalid("the client certificate and key cannot be used", error))?
            }
            None => builder.with_no_client_auth(),
        };
        config.alpn_protocols = protocols.iter().map(|protocol| protocol.as_bytes().to_vec()).collect();
        let server_name = tls.server_name.clone().map(|name| {
            let message = format!("invalid TLS server name {name:?}");
            ServerName::try_from(name).map_err(|error| invalid(message, error))
        });
        Ok(Self {
            connector: TlsConnector::from(Arc::new(config)),
            authorities: anchors,
            authorities_pem,
            server_name: server_name.transpose()?,
            has_identity: tls.has_identity(),
        })
    }

    /// Returns the trusted certificate authorities.
    pub fn authorities(&self) -> &[TrustAnchor<'static>] {
        &self.authorities
    }

    /// Returns the certificates of the trusted authorities, in PEM.
    pub fn authorities_pem(&self) -> &str {
        &self.authorities_pem
    }

    /// Checks that `host` can be matched against a certificate.
    ///
    /// # Errors
    /// `InvalidConfig` unless `host` is a DNS name or an IP address without brackets.
    pub fn check_host(&self, host: &str) -> Result<(), BackendError> {
        let checked = ServerName::try_from(host.to_owned()).map(drop);
        checked.map_err(|error| invalid(format!("the host {host:?} is not a valid TLS server name"), error))
    }

    /// Performs the TLS handshake with `host`, a DNS name or an IP address without brackets.
    /// `server` is the label used in errors.
    ///
    /// # Errors
    /// A handshake error has a [`TlsErrorKind`] as its source, and the kind given by
    /// [`TlsErrorKind::backend_kind`]. An invalid `host` gives `InvalidConfig` without such a
    /// source.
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
        self.connector.connect(name, socket).await.map_err(|error| self.handshake_error(server, &error))
    }

    /// Converts an error of the handshake, or of the first reply after the handshake.
    pub fn handshake_error(&self, server: &str, error: &io::Error) -> BackendError {
        let kind = TlsErrorKind::of(error, self.has_identity);
        // Append the text from rustls where it adds information.
        let more = match kind {
            TlsErrorKind::ServerNotTls
            | TlsErrorKind::UntrustedIssuer
            | TlsErrorKind::ClientCertificateRequired
            | TlsErrorKind::ClientCertificateRejected
            | TlsErrorKind::HandshakeRefused => String::new(),
            _ => format!(": {error}"),
        };
        let error =
            BackendError::new(kind.backend_kind(), format!("{server}: {kind}{more}")).with_source(kind);
        match kind {
            TlsErrorKind::ClientCertificateRequired => {
                error.with_remedy(kind.backend_kind(), "set the URL's options tls_cert and tls_key")
            }
            TlsErrorKind::HandshakeRefused if !self.has_identity => error.with_remedy(
                kind.backend_kind(),
                "if the server asks for a certificate, set the URL's options tls_cert and tls_key",
            ),
            _ => error,
        }
    }

    /// Connects to all `servers`, and returns the first TLS error in their order, if any.
    ///
    /// Each server consists of a label for errors, a host and a port. `greeting` must be a valid
    /// first request that gets a reply. Servers are ignored if they do not reply within two seconds
    /// or `limit`, whichever is shorter.
    ///
    /// # Panics
    /// Panics if polled outside of a Tokio runtime.
    ///
    /// # Cancel safety
    /// Dropping the future closes the connections.
    pub async fn diagnose<'a>(
        &self,
        servers: impl IntoIterator<Item = (String, (&'a str, u16))>,
        greeting: &[u8],
        limit: Duration,
    ) -> Option<BackendError> {
        let limit = DIAGNOSIS_TIMEOUT.min(limit);
        let probes = servers.into_iter().map(async |(server, at)| {
            let probed = timeout(limit, self.diagnose_server(&server, at, greeting)).await;
            probed.ok().flatten()
        });
        join_all(probes).await.into_iter().flatten().next()
    }

    async fn diagnose_server(
        &self,
        server: &str,
        (host, port): (&str, u16),
        greeting: &[u8],
    ) -> Option<BackendError> {
        let socket = TcpStream::connect((host, port)).await.ok()?;
        let refused = match self.connect(server, host, socket).await {
            Ok(mut stream) => {
                let greeted = async {
                    stream.write_all(greeting).await?;
                    stream.flush().await
                };
                // Read even if the write fails: the server may have sent an alert and disconnected.
                let _ = greeted.await;
                stream.read(&mut [0; 1]).await.map_err(|error| self.handshake_error(server, &error)).err()?
            }
            Err(error) => error,
        };
        // The caller already knows that the server is unavailable.
        (refused.kind() != BackendErrorKind::Unavailable).then_some(refused)
    }
}

impl fmt::Debug for TlsClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TlsClient")
            .field("server_name", &self.server_name)
            .field("has_identity", &self.has_identity)
            .finish()
    }
}

fn certificates(what: &str, pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, BackendError> {
    let read: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    match read {
        Ok(read) if read.is_empty() => {
            let message = format!("{what}: no certificate in PEM was found");
            Err(BackendError::new(BackendErrorKind::InvalidConfig, message))
        }
        Ok(read) => Ok(read),
        Err(error) => Err(invalid(format!("{what} cannot be read as PEM"), error)),
    }
}

fn invalid(why: impl Into<String>, error: impl std::error::Error + Send + Sync + 'static) -> BackendError {
    let message = format!("{}: {error}", why.into());
    BackendError::new(BackendErrorKind::InvalidConfig, message).with_source(error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_with_a_passphrase_is_refused_with_the_remedy() {
        for key in [
            "-----BEGIN ENCRYPTED PRIVATE KEY-----",
            "-----BEGIN RSA PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED",
        ] {
            let error = TlsClient::new(&Tls::new().identity("x", key), &[]).map(drop).unwrap_err();
            assert!(error.to_string().contains("openssl pkey"), "{error}");
        }
    }

    #[test]
    fn invalid_settings_are_rejected_without_a_connection() {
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
