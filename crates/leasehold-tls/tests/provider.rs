//! A program of its own, because the installed provider is global.

#![cfg(feature = "aws-lc-rs")]

use leasehold_tls::rustls::crypto::{CryptoProvider, aws_lc_rs};
use leasehold_tls::{Tls, TlsClient, Verification};

async fn count_cipher_suites() -> usize {
    let client = TlsClient::with_verification(&Tls::new(), &[], Verification::None).unwrap();
    client.certificates().await.client_config().crypto_provider().cipher_suites.len()
}

#[tokio::test]
async fn an_installed_crypto_provider_overrides_the_cargo_feature() {
    assert!(count_cipher_suites().await > 1 && CryptoProvider::get_default().is_none());
    let mut provider = aws_lc_rs::default_provider();
    provider.cipher_suites.truncate(1);
    provider.install_default().unwrap();
    leasehold_tls::install_provider().unwrap();
    assert_eq!(count_cipher_suites().await, 1);
}
