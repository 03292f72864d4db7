//! Every certificate in a PEM bundle is either used or named in an error.

use std::fs;
use std::io;

use leasehold_fixtures::certificates::Authority;
use leasehold_fixtures::until;
use leasehold_tls::rustls::{self, CertificateError};
use leasehold_tls::{Tls, TlsClient};

const BEGIN: &str = "-----BEGIN CERTIFICATE-----";
const END: &str = "-----END CERTIFICATE-----";

/// Returns settings that trust `first` and `rest`, and others that use them as the client's chain.
fn settings(key: &str, first: &str, rest: &[u8]) -> [Tls; 2] {
    let bundle = [first.trim_end().as_bytes(), rest].concat();
    [Tls::new().authorities(&bundle), Tls::new().authorities(first).identity(&bundle, key)]
}

#[tokio::test]
async fn a_certificate_is_used_wherever_its_block_starts() {
    let authority = Authority::new("ca");
    let client = authority.sign_client("app");
    let block = &authority.pem;
    let commented_out: String = block.lines().map(|line| format!("# {line}\n")).collect();

    for rest in [
        block.clone(),
        format!("\n{block}").replace('\n', "\n  "),
        format!("\n{block}").replace('\n', " "),
        format!("\nsubject=ca\n{}{commented_out}{block}", client.key),
    ] {
        let [trusting, identified] = settings(&client.key, &client.certificate, rest.as_bytes());

        let trusting = TlsClient::new(&trusting, &[]).unwrap().certificates().await;
        let identified = TlsClient::new(&identified, &[]).unwrap().certificates().await;

        let expected = format!("{}{block}", client.certificate);
        assert_eq!(trusting.authorities_pem(), expected);
        assert_eq!(identified.identity().unwrap().0, expected.as_bytes());
    }
}

#[test]
fn an_unusable_block_is_named() {
    let authority = Authority::new("ca");
    let client = authority.sign_client("app");
    let block = format!("\n{}", authority.pem);
    let labelled = |label| block.replace("CERTIFICATE", label);

    for (rest, cause) in [
        (labelled("TRUSTED CERTIFICATE"), "block 2 (TRUSTED CERTIFICATE)"),
        (labelled("X509 CERTIFICATE"), "block 2 (X509 CERTIFICATE)"),
        (labelled("PKCS7"), "block 2 (PKCS7)"),
        (labelled("certificate"), "block 2 (certificate)"),
        (format!("\n{BEGIN}\nAQID\n{END}\n"), "block 2 (CERTIFICATE) is damaged"),
        (block.replace(END, "") + &block, "block 2 (CERTIFICATE) has no matching -----END"),
        (block.replace(BEGIN, "-----BEGIN CERTIFICATE----"), "block 2 has a damaged -----BEGIN"),
        (block.replace(BEGIN, ""), "block 1 (CERTIFICATE) is followed by a block"),
        (block.replace("-----", "\u{2014}"), "block 1 (CERTIFICATE) is followed by a block"),
        (
            block.lines().filter(|line| !line.starts_with('-')).collect(),
            "is followed by a certificate in Base64",
        ),
        ("\n\x30\x05\x06\x03\x55\x04\x03".to_owned(), "block 1 (CERTIFICATE) is followed by binary data"),
    ] {
        for tls in settings(&client.key, &client.certificate, rest.as_bytes()) {
            let error = TlsClient::new(&tls, &[]).unwrap_err().to_string();
            assert!(error.contains(cause), "{cause}: {error}");
        }
    }
}

#[tokio::test]
async fn an_unusable_block_in_a_changed_file_is_named_when_a_handshake_fails() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("ca.pem");
    let old = Authority::new("old").pem;
    let new = Authority::new("new").pem.replace("CERTIFICATE", "TRUSTED CERTIFICATE");
    fs::write(&path, &old).unwrap();
    let client = TlsClient::new(&Tls::new().authorities_file(&path).unwrap(), &[]).unwrap();
    let untrusted = io::Error::other(rustls::Error::from(CertificateError::UnknownIssuer));

    fs::write(&path, format!("{old}{new}")).unwrap();

    until(async || {
        assert_eq!(client.certificates().await.authorities_pem(), old);
        let error = client.handshake_error("etcd", &untrusted);
        error.remedy().is_some_and(|remedy| remedy.contains("block 2 (TRUSTED CERTIFICATE)"))
    })
    .await;
}
