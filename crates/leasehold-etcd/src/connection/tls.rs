//! TLS options for the client, and diagnosis of TLS failures.

use std::time::Duration;

use etcd_client::{Identity, TlsOptions};
use leasehold_core::BackendError;
use leasehold_tls::{Tls, TlsClient};

use crate::config::host_and_port;

/// The HTTP/2 client preface with empty settings. The server replies with its own settings.
const GREETING: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

/// Validated TLS settings.
#[derive(Clone)]
pub(crate) struct TlsSettings {
    tls_client: TlsClient,
    options: TlsOptions,
}

impl TlsSettings {
    pub(crate) fn new(tls: &Tls) -> Result<Self, BackendError> {
        let tls_client = TlsClient::new(tls, &["h2"])?;
        // The client silently skips invalid CA certificates, so pass the parsed certificates.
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

    /// Returns the TLS cause of a failed connection, which the client does not always report.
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
