//! The backend's URL schemes.

use std::sync::Arc;

use leasehold_core::backend::{BackendError, LockBackend, Scheme, ServiceUrl};

use crate::backend::EtcdBackend;
use crate::config::EtcdConfig;

const DEFAULT_PORT: u16 = 2379;

/// The scheme for URLs of the form `etcd://USER:PASSWORD@HOST:PORT,HOST:PORT`.
///
/// With the `tls` feature, it also handles `etcds` URLs. The `root` option sets a [prefix for all
/// keys](EtcdBackend::root).
#[derive(Debug, Clone, Copy, Default)]
pub struct EtcdScheme;

impl Scheme for EtcdScheme {
    fn names(&self) -> &'static [&'static str] {
        &[
            "etcd",
            #[cfg(feature = "tls")]
            "etcds",
        ]
    }

    fn backend(&self, url: &mut ServiceUrl) -> Result<Arc<dyn LockBackend>, BackendError> {
        let mut config = EtcdConfig::new(url.hosts_with_port(DEFAULT_PORT)?);
        if let Some((user, password)) = url.user_and_password()? {
            config = config.user(user, password);
        }
        #[cfg(feature = "tls")]
        if url.scheme() == "etcds" {
            config = config.tls(leasehold_tls::Tls::from_url(url)?);
        }

        let backend = EtcdBackend::new(config)?;
        let root = url.take_option("root").unwrap_or_default();
        Ok(Arc::new(backend.root(root)))
    }
}
