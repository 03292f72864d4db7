//! Certificate rotation during a live session, and TLS to a resolved address.

use std::fs;
use std::path::Path;

use leasehold::etcd::{EtcdBackend, EtcdConfig};
use leasehold::tls::Tls;
use leasehold::{Coordinator, ErrorKind};
use leasehold_fixtures::dns::{HOST, Records};
use leasehold_fixtures::servers::{EtcdServer, Server, ServerOptions, Service, ZooKeeperServer};

use crate::fixture::*;

/// Restarts the server with another authority for clients, and replaces the client's files step by
/// step. The server reads the authority from `trusted`.
async fn assert_lock_survives(
    server: &Server<impl Service>,
    scheme: &str,
    files: &CertificateFiles,
    trusted: &Path,
) {
    let options = files.client_cert_options("app", &files.authority.sign_client("app"));
    let url = format!("{scheme}://{}/prod?ttl=120s&{options}", server.tls_endpoint());
    let coordinator = connect(&url).await;
    let guard = coordinator.mutex("held").lock().await.unwrap();
    let path_of = |option: &str| options.split('&').find_map(|pair| pair.strip_prefix(option)).unwrap();
    let certificate = path_of("tls_cert=");
    let key = path_of("tls_key=");
    let renewed = files.other_authority.sign_client("app");
    let new_session_works = async || {
        let session = soon(coordinator.to_builder().connect()).await.unwrap();
        session.mutex("new").lock().await.unwrap().release().await.unwrap();
    };

    fs::write(certificate, &renewed.certificate[..100]).unwrap();
    fs::remove_file(key).unwrap();
    new_session_works().await;
    // The last key does not match this certificate.
    fs::write(certificate, &renewed.certificate).unwrap();
    new_session_works().await;

    fs::write(trusted, &files.other_authority.pem).unwrap();
    fs::write(key, &renewed.key).unwrap();
    server.restart().await;
    soon(coordinator.mutex("after").lock()).await.unwrap().release().await.unwrap();
    assert!(guard.is_held());
}

fn trusted_file(files: &CertificateFiles) -> tempfile::NamedTempFile {
    let trusted = tempfile::Builder::new().suffix(".pem").tempfile().unwrap();
    fs::write(&trusted, &files.authority.pem).unwrap();
    trusted
}

#[tokio::test]
async fn lock_survives_certificate_rotation_on_etcd() {
    let files = CertificateFiles::new();
    let trusted = trusted_file(&files);
    let options = ServerOptions::default().tls(files.server().require_client_certificate());
    let server = EtcdServer::start(options.arg("--trusted-ca-file").arg(trusted.path())).await;
    assert_lock_survives(&server, "etcds", &files, trusted.path()).await;
}

#[tokio::test]
async fn lock_survives_certificate_rotation_on_zookeeper() {
    let files = CertificateFiles::new();
    let trusted = trusted_file(&files);
    let options = ServerOptions::default()
        .tls(files.server().require_client_certificate())
        .config_line(format!("ssl.trustStore.location={}", trusted.path().display()));
    assert_lock_survives(&ZooKeeperServer::start(options).await, "zookeepers", &files, trusted.path()).await;
}

#[tokio::test]
async fn etcd_certificate_must_match_the_hostname_not_the_resolved_ip() {
    let files = CertificateFiles::new();
    for (name, expected) in [("locks.test", None), ("127.0.0.1", Some(ErrorKind::Untrusted))] {
        let tls = files.of(&files.authority.sign_for(&[name]));
        let server = EtcdServer::start(ServerOptions::default().tls(tls)).await;
        let config = EtcdConfig::new([HOST])
            .resolver(Records::new(&[server.tls_endpoint()]).resolver())
            .tls(Tls::new().authorities(&*files.authority.pem));
        let backend = EtcdBackend::new(config).unwrap();

        let refusal = soon(async {
            loop {
                match Coordinator::builder(backend.clone()).connect().await.err().map(|error| error.kind()) {
                    Some(ErrorKind::Unavailable) => {}
                    refusal => return refusal,
                }
            }
        });
        assert_eq!(refusal.await, expected, "{name}");
    }
}
