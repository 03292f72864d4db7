//! The trait that creates a backend from a URL.

use std::sync::Arc;

use crate::contract::backend::LockBackend;
use crate::contract::backend_error::BackendError;
use crate::url::service_url::ServiceUrl;

/// A factory for backends, selected by URL scheme.
///
/// Every backend provides a `Scheme` for `leasehold::Connector`, including the built-in backends.
///
/// ```
/// use std::sync::Arc;
/// use leasehold_core::backend::{BackendError, LockBackend, Scheme, ServiceUrl};
///
/// # use leasehold_core::backend::{BackendErrorKind, Capabilities, Session, SessionOptions};
/// # struct MyConfig;
/// # impl MyConfig {
/// #     fn new(_: Vec<String>) -> Self { Self }
/// #     fn user(self, _: &str, _: leasehold_core::config::Secret) -> Self { self }
/// #     fn tls(self, _: bool) -> Self { self }
/// # }
/// # #[derive(Debug)]
/// # struct MyBackend;
/// # impl MyBackend {
/// #     fn new(_: MyConfig) -> Result<Self, BackendError> { Ok(Self) }
/// # }
/// # #[async_trait::async_trait]
/// # impl LockBackend for MyBackend {
/// #     fn name(&self) -> &'static str { "mine" }
/// #     fn endpoint(&self) -> String { String::new() }
/// #     fn capabilities(&self) -> Capabilities {
/// #         Capabilities::full(std::time::Duration::ZERO, 0)
/// #     }
/// #     fn clock(&self) -> leasehold_core::backend::Clock { unimplemented!() }
/// #     async fn open_session(
/// #         &self,
/// #         _: SessionOptions,
/// #     ) -> Result<Arc<dyn Session>, BackendError> {
/// #         Err(BackendError::new(BackendErrorKind::Unavailable, "no server replied"))
/// #     }
/// # }
/// /// The scheme `mine://`.
/// #[derive(Debug, Clone, Copy)]
/// pub struct MyScheme;
///
/// impl Scheme for MyScheme {
///     fn names(&self) -> &'static [&'static str] {
///         &["mine"]
///     }
///
///     fn backend(&self, url: &mut ServiceUrl) -> Result<Arc<dyn LockBackend>, BackendError> {
///         let tls = url.take_flag("tls")?.unwrap_or(false); // mine://host?tls=true
///         let mut config = MyConfig::new(url.hosts_with_port(4711)?).tls(tls);
///         if let Some((user, password)) = url.user_and_password()? {
///             config = config.user(user, password);
///         }
///         Ok(Arc::new(MyBackend::new(config)?))
///     }
/// }
/// ```
pub trait Scheme: Send + Sync + std::fmt::Debug + 'static {
    /// Returns the supported URL schemes, starting with the service's name. A scheme begins with a
    /// letter and consists of lower-case letters, digits, `+`, `-` and `.`.
    fn names(&self) -> &'static [&'static str];

    /// Creates the backend for `url`, without connecting.
    ///
    /// Must take the backend's options out of the URL, because any remaining option is an error.
    /// The coordinator handles namespace, TTL, timeouts and epoch.
    ///
    /// # Errors
    /// `InvalidConfig` if the URL is invalid. The message names the invalid part and never contains
    /// a password.
    fn backend(&self, url: &mut ServiceUrl) -> Result<Arc<dyn LockBackend>, BackendError>;
}
