//! Connections by TLS: what the client is told, and why it could not connect.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use leasehold_core::BackendError;
use leasehold_tls::rustls::crypto::{CryptoProvider, ring};
use leasehold_tls::{Tls, TlsClient, TlsStream};
use tokio::net::TcpStream;
use zookeeper_client::TlsOptions;

use crate::config::{host_and_port, invalid};

/// A question that every server answers, if only by saying that it is not allowed.
const GREETING: &[u8] = b"srvr";

/// The settings, checked.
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
                "ZooKeeper's client knows servers by their hosts alone, so no other name can be asked for"
                    .into(),
            ));
        }
        for host in hosts {
            // The client panics where there is none.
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

    /// The client takes the provider of the process for its cryptography, and panics if there is none. So the process gets one, unless
    /// it has chosen one.
    pub(crate) fn options(&self) -> TlsOptions {
        if CryptoProvider::get_default().is_none() {
            // Somebody else may have been faster, which is as well.
            let _ = ring::default_provider().install_default();
        }
        (*self.options).clone()
    }

    /// The error of a connection that could not be made, or what is behind it, which the client does not tell.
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

    /// The error of a connection that was secured, and that the server ended instead of answering: if it did not believe us, it says so here.
    pub(crate) fn handshake_error(&self, what: &str, host: &str, error: &io::Error) -> BackendError {
        self.tls_client.handshake_error(&server_label(what, host), error)
    }
}

fn server_label(what: &str, host: &str) -> String {
    format!("{what}: ZooKeeper at {host}")
}
