//! TLS options for the client, and diagnosis of TLS failures.

use std::io;
use std::time::Duration;

use leasehold_core::backend::{BackendError, BackendErrorKind, Endpoint, Host};
use leasehold_tls::{Certificates, Tls, TlsClient, TlsStream};
use tokio::net::TcpStream;
use zookeeper_client::{Error, TlsCa, TlsCerts, TlsDynamicCerts, TlsIdentity, TlsOptions};

use crate::config::invalid;

/// A command that always gets a reply, even if the server does not allow the command.
const PROBE_COMMAND: &[u8] = b"srvr";

/// Validated TLS settings.
#[derive(Clone)]
pub(crate) struct TlsSettings(TlsClient);

/// The certificates that a session's clients read each time they connect.
#[derive(Clone)]
pub(crate) struct SessionCertificates {
    settings: TlsSettings,
    current: TlsDynamicCerts,
}

impl SessionCertificates {
    pub(crate) fn options(&self) -> TlsOptions {
        TlsOptions::new().with_certs(self.current.clone())
    }

    /// Reloads the certificate files for future connections.
    pub(crate) async fn refresh(&self) {
        if let Ok(certificates) = self.settings.read().await {
            self.current.update(certificates);
        }
    }
}

impl TlsSettings {
    pub(crate) fn new(tls: &Tls, hosts: &[Host]) -> Result<Self, BackendError> {
        let tls_client = TlsClient::new(tls, &[])?;

        if tls.expected_server_name().is_some() {
            return Err(invalid(
                "a TLS server name is not supported: the ZooKeeper client only verifies host names".into(),
            ));
        }
        if tls.is_pinned() {
            return Err(invalid("the ZooKeeper client cannot pin a certificate; use tls_ca".into()));
        }

        // The client panics if a host is not a valid TLS name.
        hosts.iter().try_for_each(|host| tls_client.check_host(host.name()))?;
        Ok(Self(tls_client))
    }

    /// Reads the certificates for a new session.
    pub(crate) async fn for_session(&self) -> Result<SessionCertificates, BackendError> {
        leasehold_tls::install_provider()?;
        let current = TlsDynamicCerts::new(self.read().await?);
        Ok(SessionCertificates { settings: self.clone(), current })
    }

    async fn read(&self) -> Result<TlsCerts, BackendError> {
        let certificates = self.0.certificates().await;
        if let Some(flaw) = certificates.identity_flaw() {
            let error =
                invalid(format!("the client certificate {flaw}, which the ZooKeeper client cannot use"));
            return Err(error.with_remedy(BackendErrorKind::InvalidConfig, flaw.remedy()));
        }

        let refused = |error| invalid(format!("the TLS settings cannot be used: {error}")).with_source(error);
        convert(&certificates).map_err(refused)
    }

    /// Returns the TLS error behind a failed connection, since the client doesn't report it.
    pub(crate) async fn diagnose(
        &self,
        what: &str,
        endpoints: &[Endpoint],
        timeout: Duration,
    ) -> Option<BackendError> {
        self.0.diagnose(&format!("{what}: ZooKeeper"), endpoints, PROBE_COMMAND, timeout).await
    }

    pub(crate) async fn connect(
        &self,
        what: &str,
        endpoint: &Endpoint,
        socket: TcpStream,
    ) -> Result<TlsStream<TcpStream>, BackendError> {
        self.0.connect(&server_label(what, endpoint), endpoint.host().name(), socket).await
    }

    /// Converts an error after the handshake. A server reports a rejected client certificate at
    /// this point, by closing the connection.
    pub(crate) fn handshake_error(&self, what: &str, endpoint: &Endpoint, error: &io::Error) -> BackendError {
        self.0.handshake_error(&server_label(what, endpoint), error)
    }
}

fn convert(certificates: &Certificates) -> Result<TlsCerts, Error> {
    let mut builder = TlsCerts::builder().with_ca(TlsCa::from_pem(certificates.authorities_pem())?);
    if let Some((chain, key)) = certificates.identity() {
        let text = String::from_utf8_lossy;
        builder = builder.with_identity(TlsIdentity::from_pem(&text(chain), &text(key))?);
    }
    builder.build()
}

fn server_label(what: &str, endpoint: &Endpoint) -> String {
    format!("{what}: ZooKeeper at {endpoint}")
}
