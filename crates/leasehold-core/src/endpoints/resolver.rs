//! The lookup of host names.

use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::{fmt, io};

use futures_util::future::{BoxFuture, FutureExt};

use crate::endpoints::host::Host;
use crate::util::off_thread::off_thread;

type LookUp = dyn Fn(Host) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> + Send + Sync;

/// The source of the addresses of host names. The default is the operating system's resolver.
///
/// Set another resolver in a backend's configuration for service discovery, or in tests:
///
/// ```
/// # extern crate leasehold_core as leasehold;
/// use leasehold::config::Resolver;
///
/// let resolver = Resolver::new(|host| async move {
///     Ok((1..=3).map(|last| ([10, 0, 0, last], host.port()).into()).collect())
/// });
/// ```
#[derive(Clone, Default)]
pub struct Resolver(Option<Arc<LookUp>>);

impl Resolver {
    /// Returns the operating system's resolver.
    pub fn system() -> Self {
        Self(None)
    }

    /// Creates a resolver from a function, which is never called for an IP address.
    ///
    /// The future runs on the thread that renews the sessions, and must not block.
    pub fn new<F>(look_up: impl Fn(Host) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = io::Result<Vec<SocketAddr>>> + Send + 'static,
    {
        Self(Some(Arc::new(move |host| look_up(host).boxed())))
    }

    /// Returns `true` for the operating system's resolver, which client crates use too.
    pub fn is_system(&self) -> bool {
        self.0.is_none()
    }

    pub(super) async fn look_up(&self, host: Host) -> io::Result<Vec<SocketAddr>> {
        match &self.0 {
            Some(look_up) => look_up(host).await,
            None => off_thread(move || Ok((host.name(), host.port()).to_socket_addrs()?.collect())).await,
        }
    }
}

/// Two resolvers are equal if they are clones, or both are the system's.
impl PartialEq for Resolver {
    fn eq(&self, other: &Self) -> bool {
        match (&self.0, &other.0) {
            (Some(ours), Some(theirs)) => Arc::ptr_eq(ours, theirs),
            (None, None) => true,
            _ => false,
        }
    }
}

impl Eq for Resolver {}

impl fmt::Debug for Resolver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_system() { "Resolver(system)" } else { "Resolver(custom)" })
    }
}
