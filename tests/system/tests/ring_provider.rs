//! TLS with ring. This is a separate binary because the installed provider is global, and a build
//! with all features would otherwise prefer aws-lc-rs.

#![cfg(target_os = "linux")]

use leasehold_fixtures::certificates::{Authority, LOCAL_HOSTS};
use leasehold_fixtures::servers::{EtcdServer, ServerOptions, ServerTls};

#[tokio::test]
async fn an_unsupported_key_type_is_named_as_a_possible_cause() {
    #[allow(deprecated, reason = "applications can still choose ring")]
    leasehold_tls::rustls::crypto::ring::default_provider().install_default().unwrap();

    // The fixture's certificate only serves to open the TLS port.
    let authority = Authority::new("unused");
    let identity = authority.sign_for(&LOCAL_HOSTS);
    let tls = ServerTls::new(identity.certificate, identity.key, authority.pem);
    let data = tempfile::tempdir().unwrap();
    let options = ServerOptions::default().tls(tls).arg("--cert-file=").arg("--key-file=").arg("--auto-tls");
    let server = EtcdServer::start(options.arg("--data-dir").arg(data.path())).await;

    let pin = data.path().join("fixtures/client/cert.pem");
    let url = format!("etcds://{}?connect_timeout=60s&tls_pin={}", server.tls_endpoint(), pin.display());
    let error = leasehold::connect(&url).await.unwrap_err().to_string();

    assert!(error.contains("P-521") && error.contains("aws-lc-rs"), "{error}");
}
