//! A host name for several servers, without DNS.

use std::net::SocketAddr;
use std::sync::Arc;

use leasehold_core::endpoints::Resolver;
use leasehold_core::sync::Mutex;

/// A host with a port, for use with [`Records::resolver`].
pub const HOST: &str = "locks.test:1";

/// The addresses of every host name. Clones share the addresses.
#[derive(Debug, Clone, Default)]
pub struct Records(Arc<Mutex<Vec<SocketAddr>>>);

impl Records {
    /// Creates records from endpoints of the form `address:port`.
    pub fn new(endpoints: &[String]) -> Self {
        let records = Self::default();
        records.set(endpoints);
        records
    }

    /// Replaces the addresses.
    pub fn set(&self, endpoints: &[String]) {
        *self.0.lock() = endpoints.iter().map(|endpoint| endpoint.parse().expect("an address")).collect();
    }

    /// Returns a resolver that reads these records.
    pub fn resolver(&self) -> Resolver {
        let records = self.clone();
        Resolver::new(move |_| std::future::ready(Ok(records.0.lock().clone())))
    }
}
