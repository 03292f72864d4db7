//! The trait that creates a backend from a URL.

use std::sync::Arc;

use crate::contract::backend::LockBackend;
use crate::contract::backend_error::BackendError;
use crate::url::service_url::ServiceUrl;

/// A factory for backends, selected by URL scheme.
///
/// Implement this trait to make your backend available through `leasehold::Connector`, like the
/// built-in backends.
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
/// #     fn clock(&self) -> leasehold_core::backend::Clock {
/// #         leasehold_core::backend::Clock::system()
/// #     }
/// #     async fn open_session(
/// #         &self,
/// #         _: SessionOptions,
/// #     ) -> Result<Arc<dyn Session>, BackendError> {
/// #         Err(BackendError::new(BackendErrorKind::Unavailable, "no server replied"))
/// #     }
/// # }
/// /// The `mine://` scheme.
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
    /// Returns the supported URL schemes, starting with the one that is named after the service.
    ///
    /// A scheme must start with a letter and may contain only lower-case letters, digits, `+`, `-`
    /// and `.`.
    fn names(&self) -> &'static [&'static str];

    /// Creates the backend for `url`, without connecting.
    ///
    /// Your implementation must remove its own options from the URL, because any option left over
    /// is reported as an error. The coordinator takes care of the namespace, TTL, timeouts and
    /// epoch.
    ///
    /// # Errors
    /// Returns `InvalidConfig` if the URL is invalid. The message identifies the invalid part and
    /// never includes a password.
    fn backend(&self, url: &mut ServiceUrl) -> Result<Arc<dyn LockBackend>, BackendError>;
}
