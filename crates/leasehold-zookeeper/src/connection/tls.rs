//! TLS options for the client, and diagnosis of TLS failures.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use leasehold_core::BackendError;
use leasehold_tls::rustls::crypto::{CryptoProvider, ring};
use leasehold_tls::{Tls, TlsClient, TlsStream};
use tokio::net::TcpStream;
use zookeeper_client::TlsOptions;

use crate::config::{host_and_port, invalid};

/// A command that always gets a reply, even if the server does not allow the command.
const GREETING: &[u8] = b"srvr";

/// Validated TLS settings.
#[derive(Clone)]
pub(crate) struct TlsSettings {
    tls_client: TlsClient,
    options: Arc<TlsOptions>,
}

impl TlsSettings {
    pub(crate) fn new(tls: &Tls, hosts: &[String]) -> Result<Self, BackendError> {
        let tls_client = TlsClient::new(tls, &[])?;
        if tls.expected_server_name().is_some() {
            return Err(invalid(
                "a TLS server name is not supported: ZooKeeper's client verifies servers by their hosts alone"
                    .into(),
            ));
        }
        for host in hosts {
            // The client panics if the host is not a valid TLS name.
            tls_client.check_host(host_and_port(host).0)?;
        }
        let refused =
            |error| invalid(format!("the settings of TLS cannot be used: {error}")).with_source(error);
        let mut options = TlsOptions::new().with_pem_ca(tls_client.authorities_pem()).map_err(refused)?;
        if let Some((certificates, key)) = tls.client_identity() {
            let text = |pem: &[u8]| String::from_utf8_lossy(pem).into_owned();
            options = options.with_pem_identity(&text(certificates), &text(key)).map_err(refused)?;
        }
        Ok(Self { tls_client, options: Arc::new(options) })
    }

    /// Returns the client's options. Installs a process-wide crypto provider if necessary, because
    /// the client panics without a provider.
    pub(crate) fn options(&self) -> TlsOptions {
        if CryptoProvider::get_default().is_none() {
            // Another thread may have installed a provider first.
            let _ = ring::default_provider().install_default();
        }
        (*self.options).clone()
    }

    /// Returns the TLS cause of a failed connection, which the client does not report.
    pub(crate) async fn diagnose(
        &self,
        what: &str,
        hosts: &[String],
        limit: Duration,
    ) -> Option<BackendError> {
        let servers = hosts.iter().map(|host| (server_label(what, host), host_and_port(host)));
        self.tls_client.diagnose(servers, GREETING, limit).await
    }

    pub(crate) async fn connect(
        &self,
        what: &str,
        host: &str,
        socket: TcpStream,
    ) -> Result<TlsStream<TcpStream>, BackendError> {
        self.tls_client.connect(&server_label(what, host), host_and_port(host).0, socket).await
    }

    /// Converts an error after the handshake. A server reports a rejected client certificate at
    /// this point, by closing the connection.
    pub(crate) fn handshake_error(&self, what: &str, host: &str, error: &io::Error) -> BackendError {
        self.tls_client.handshake_error(&server_label(what, host), error)
    }
}

fn server_label(what: &str, host: &str) -> String {
    format!("{what}: ZooKeeper at {host}")
}
