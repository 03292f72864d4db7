//! Servers and sessions that use SASL.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::backend::{LockBackend, Session};
use leasehold_core::config::Namespace;
use leasehold_fixtures::servers::ServerOptions;
use leasehold_zookeeper::{ZooKeeperBackend, ZooKeeperConfig};
use tempfile::NamedTempFile;

use crate::fixture::*;

pub(crate) const USER: &str = "app";
pub(crate) const PASSWORD: &str = "secret";

/// The argument that makes a server refuse all other clients.
pub(crate) const ENFORCE_SASL: &str = "-Dzookeeper.sessionRequireClientSASLAuth=true";

/// Longer than the server's tick, so that a brief disconnection is over before a short connection
/// renews the session.
const LONG_TICK: Duration = Duration::from_secs(5);

/// Returns the options of a server that knows [`USER`], and the JAAS file that it needs.
pub(crate) fn sasl_options() -> (ServerOptions, NamedTempFile) {
    let jaas = NamedTempFile::new().unwrap();
    set_password(&jaas, PASSWORD);

    let options = ServerOptions::default()
        .arg(format!("-Djava.security.auth.login.config={}", jaas.path().display()))
        .arg("-Dzookeeper.authProvider.sasl=org.apache.zookeeper.server.auth.SASLAuthenticationProvider")
        .arg("-Dzookeeper.fips-mode=false");
    (options, jaas)
}

/// Takes effect when the server starts.
pub(crate) fn set_password(jaas: &NamedTempFile, password: &str) {
    let module = "org.apache.zookeeper.server.auth.DigestLoginModule";
    std::fs::write(jaas, format!("Server {{ {module} required user_{USER}=\"{password}\"; }};\n")).unwrap();
}

pub(crate) fn sasl_backend(endpoint: &str) -> ZooKeeperBackend {
    ZooKeeperBackend::new(ZooKeeperConfig::new([endpoint]).sasl(USER, PASSWORD).tick(LONG_TICK)).unwrap()
}

pub(crate) async fn open_session(endpoint: &str, namespace: &Namespace) -> Arc<dyn Session> {
    let backend = sasl_backend(endpoint);
    soon(retry_transient(|| backend.open_session(options(namespace)))).await
}
