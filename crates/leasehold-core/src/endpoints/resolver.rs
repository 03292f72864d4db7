//! Host name resolution.

use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::{fmt, io};

use futures_util::future::{BoxFuture, FutureExt};

use crate::endpoints::host::Host;
use crate::util::off_thread::off_thread;

type LookUp = dyn Fn(Host) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> + Send + Sync;

/// Resolves host names to socket addresses.
///
/// Backends use the operating system's resolver by default. You can set your own in a backend's
/// configuration to plug in service discovery, or to control the addresses in a test:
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

    /// Creates a resolver from an async function.
    ///
    /// The function is never called for hosts that are already IP addresses. The future that it
    /// returns must not block, because it runs on the thread that renews sessions.
    pub fn new<F>(look_up: impl Fn(Host) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = io::Result<Vec<SocketAddr>>> + Send + 'static,
    {
        Self(Some(Arc::new(move |host| look_up(host).boxed())))
    }

    /// Returns `true` if this is the operating system's resolver, which the underlying client
    /// crates also use.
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

/// Two resolvers are equal if one is a clone of the other, or if both are the system resolver.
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
