//! PostgreSQL's default TLS settings in a program that can't use TLS. This is a separate binary
//! because the installed provider is global. A build with all features always has a provider, so
//! the test installs one without any cipher suites.

#![cfg(target_os = "linux")]

use leasehold::ErrorKind;
use leasehold::postgres::{PostgresBackend, PostgresConfig};
use leasehold_fixtures::long_timeout_builder;
use leasehold_fixtures::servers::{PostgresServer, ServerOptions};
use leasehold_tls::rustls::crypto::{CryptoProvider, aws_lc_rs};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

#[tokio::test]
async fn postgres_needs_a_provider_only_if_the_server_offers_tls() {
    CryptoProvider { cipher_suites: Vec::new(), ..aws_lc_rs::default_provider() }.install_default().unwrap();
    let connect = async |endpoint: String| {
        let config = PostgresConfig::new([endpoint]).user("leasehold", "secret").database("postgres");
        long_timeout_builder(PostgresBackend::new(config).unwrap()).connect().await
    };

    let without_tls = PostgresServer::start(ServerOptions::default()).await;
    connect(without_tls.endpoint()).await.unwrap();
    let url = format!("postgres://leasehold@{}/postgres?connect_timeout=120", without_tls.endpoint());
    leasehold::connect(url).await.unwrap();

    let with_tls = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let offer_tls = async {
        let (mut socket, _) = with_tls.accept().await.unwrap();
        socket.read_exact(&mut [0; 8]).await.unwrap();
        socket.write_all(b"S").await.unwrap();
        socket.read_to_end(&mut Vec::new()).await.unwrap()
    };
    let (refused, bytes_sent) = tokio::join!(connect(with_tls.local_addr().unwrap().to_string()), offer_tls);

    let refused = refused.unwrap_err();
    let remedy = refused.remedy().unwrap();
    assert_eq!(refused.kind(), ErrorKind::InvalidConfig, "{refused}");
    assert!(remedy.contains("aws-lc-rs") && remedy.contains("disable_tls"), "{refused}");
    assert_eq!(bytes_sent, 0, "the client must not log in without TLS");
}
