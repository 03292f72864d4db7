//! Connections by TLS: what the client is told, and why it could not connect.

use std::time::Duration;

use etcd_client::{Identity, TlsOptions};
use leasehold_core::BackendError;
use leasehold_tls::{Tls, TlsClient};

use crate::config::host_and_port;

/// How a client of HTTP/2 begins, with settings that change nothing. The server answers with its own.
const GREETING: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

/// The settings, checked.
#[derive(Clone)]
pub(crate) struct TlsSettings {
    tls_client: TlsClient,
    options: TlsOptions,
}

impl TlsSettings {
    pub(crate) fn new(tls: &Tls) -> Result<Self, BackendError> {
        let tls_client = TlsClient::new(tls, &["h2"])?;
        // The client leaves out in silence what it cannot read of authorities, so it is given what was read.
        let mut options = TlsOptions::new().trust_anchors(tls_client.authorities().iter().cloned());
        if let Some((certificates, key)) = tls.client_identity() {
            options = options.identity(Identity::from_pem(certificates, key));
        }
        if let Some(name) = tls.expected_server_name() {
            options = options.domain_name(name);
        }
        Ok(Self { tls_client, options })
    }

    pub(crate) fn options(&self) -> TlsOptions {
        self.options.clone()
    }

    /// Why no connection could be made, if it is for a reason of TLS: the client does not tell in all cases.
    pub(crate) async fn diagnose(
        &self,
        what: &str,
        endpoints: &[String],
        limit: Duration,
    ) -> Option<BackendError> {
        let named = |endpoint: &'_ String| format!("{what}: etcd at {endpoint}");
        let servers =
            endpoints.iter().filter_map(|endpoint| Some((named(endpoint), host_and_port(endpoint)?)));
        self.tls_client.diagnose(servers, GREETING, limit).await
    }
}
