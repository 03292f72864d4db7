//! The backend and its URL scheme.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use leasehold_core::backend::{
    BackendError, BackendErrorKind, Capabilities, Clock, LockBackend, Scheme, ServerReport, ServiceUrl,
    Session, SessionOptions, async_trait, read_only, store,
};

use crate::config::KubernetesConfig;
use crate::connection::{Api, Connector, MAX_CALLS};
use crate::diagnostics;
use crate::layout::{FORMAT, Layout};
use crate::store::KubernetesStore;
use crate::store::leftovers::FirstSeen;
use crate::store::reader::KubernetesReader;

/// A Lease's annotations are limited to 256 KiB, and a staged write stores two values in base64.
const MAX_VALUE_BYTES: usize = 64 * 1024;

/// Server timestamps have a resolution of one second, so a shorter TTL would make live sessions
/// look overdue.
const MIN_TTL: Duration = Duration::from_secs(2);

/// A Kubernetes namespace name must be a DNS label, which limits its length.
const MAX_NAMESPACE_BYTES: usize = 63;

/// A backend that stores locks as Kubernetes `Lease` objects.
///
/// Pass it to `Coordinator::builder` to configure the connection in code instead of with a URL. The
/// backend is cheap to clone.
///
/// ```no_run
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// use leasehold::Coordinator;
/// use leasehold::kubernetes::KubernetesBackend;
///
/// let backend = KubernetesBackend::from_client(kube::Client::try_default().await?, "locks")?;
/// let coordinator = Coordinator::builder(backend).connect().await?;
/// # Ok(()) }
/// ```
///
/// # Proxies
///
/// If a reply is anything other than a Kubernetes JSON response, such as an error page or a
/// redirect, the backend treats the cluster as unavailable. The resulting error includes the HTTP
/// status. If the request was a write, it may have been applied despite the error.
///
/// There is one exception: opening the backend's first session fails with `Unauthenticated` if the
/// reply is a 401, and with `InvalidConfig` if it is a redirect or a 400.
///
/// # Requests
///
/// A session limits its in-flight requests to 16 for releasing locks and 16 for starting new
/// operations. As soon as a session opens, it removes up to 64 abandoned sessions. A session counts
/// as abandoned if it has no queue entries and the server's timestamps show that it hasn't been
/// renewed within its TTL.
#[derive(Clone)]
pub struct KubernetesBackend {
    connector: Arc<Connector>,
    first_seen: Arc<FirstSeen>,
}

impl KubernetesBackend {
    /// Creates a backend without reading any files or connecting to the cluster.
    ///
    /// # Errors
    /// Returns [`InvalidConfig`](BackendErrorKind::InvalidConfig) if the namespace name is invalid.
    pub fn new(config: KubernetesConfig) -> Result<Self, BackendError> {
        check_namespace(&config.namespace)?;
        Ok(Self { connector: Arc::new(Connector::new(config, None)), first_seen: Arc::default() })
    }

    /// Creates a backend that uses your own client to store Leases in the given Kubernetes
    /// namespace.
    ///
    /// Prefer [`new`](Self::new) if you can. If you supply a client, session renewals are subject
    /// to that client's limits and depend on the runtime that created it. A busy application can
    /// delay renewals long enough to lose its locks. The backend also has no way to replace your
    /// client's dead connections.
    ///
    /// The retry layer in `kube` never retries the backend's requests. If you add a custom layer,
    /// it must not retry writes either.
    ///
    /// # Errors
    /// Returns the same errors as [`new`](Self::new).
    pub fn from_client(client: kube::Client, namespace: impl AsRef<str>) -> Result<Self, BackendError> {
        let namespace = namespace.as_ref();
        check_namespace(namespace)?;

        Ok(Self {
            connector: Arc::new(Connector::new(KubernetesConfig::new(namespace), Some(client))),
            first_seen: Arc::default(),
        })
    }
}

fn check_namespace(name: &str) -> Result<(), BackendError> {
    let has_valid_bytes = name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'));
    let has_valid_length = (1..=MAX_NAMESPACE_BYTES).contains(&name.len());
    let has_outer_hyphen = name.starts_with('-') || name.ends_with('-');
    if has_valid_bytes && has_valid_length && !has_outer_hyphen {
        return Ok(());
    }

    Err(invalid(
        "a Kubernetes namespace must consist of 1 to 63 lower-case letters, digits and inner hyphens",
    ))
}

fn invalid(message: &str) -> BackendError {
    let kind = BackendErrorKind::InvalidConfig;
    let remedy = "use kubernetes://NAMESPACE; the kubeconfig or the Pod supplies the server and the user";
    BackendError::new(kind, message).with_remedy(kind, remedy)
}

impl fmt::Debug for KubernetesBackend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("KubernetesBackend").field(&self.connector.config).finish()
    }
}

#[async_trait]
impl LockBackend for KubernetesBackend {
    fn name(&self) -> &'static str {
        "kubernetes"
    }

    fn endpoint(&self) -> String {
        format!("namespace {}", self.connector.config.namespace)
    }

    fn capabilities(&self) -> Capabilities {
        let mut capabilities = Capabilities::full(MIN_TTL, MAX_VALUE_BYTES);
        capabilities.max_concurrent_requests = MAX_CALLS;
        capabilities
    }

    fn clock(&self) -> Clock {
        Clock::system()
    }

    async fn server_reports(&self, timeout: Duration) -> Result<Vec<ServerReport>, BackendError> {
        let api = Api::new(self.connector.clone(), timeout);
        Ok(vec![diagnostics::report(&api).await])
    }

    async fn open_read_only(&self, options: SessionOptions) -> Result<Arc<dyn Session>, BackendError> {
        let api = Api::new(self.connector.clone(), options.request_timeout);
        let reader = KubernetesReader { api, layout: Layout::new(&options.namespace, "") };
        let session = read_only::open(self, &options, FORMAT, async { Ok(reader) }).await?;

        self.connector.record_session();
        Ok(session)
    }

    async fn open_session(&self, options: SessionOptions) -> Result<Arc<dyn Session>, BackendError> {
        let api = Api::new(self.connector.clone(), options.request_timeout);
        let connect = |session| KubernetesStore::connect(api, self.first_seen.clone(), &options, session);
        let session = store::open_session(self, &options, FORMAT, connect).await?;

        self.connector.record_session();
        Ok(session)
    }
}

/// The `kubernetes://` URL scheme.
///
/// See `leasehold::guide::kubernetes` for the URL format.
#[derive(Debug, Clone, Copy, Default)]
pub struct KubernetesScheme;

impl Scheme for KubernetesScheme {
    fn names(&self) -> &'static [&'static str] {
        &["kubernetes"]
    }

    fn backend(&self, url: &mut ServiceUrl) -> Result<Arc<dyn LockBackend>, BackendError> {
        let ([namespace], None, None) = (url.hosts(), url.user(), url.password()) else {
            return Err(invalid(
                "the URL must specify a single Kubernetes namespace, with no user or password",
            ));
        };

        let mut config = KubernetesConfig::new(namespace);
        config.kubeconfig = url.take_option("kubeconfig").map(Into::into);
        config.context = url.take_option("context");
        Ok(Arc::new(KubernetesBackend::new(config)?))
    }
}

#[cfg(test)]
#[test]
fn a_url_must_contain_a_single_valid_namespace() {
    let backend =
        |url: &str| KubernetesScheme.backend(&mut ServiceUrl::parse(&format!("kubernetes://{url}"))?);
    assert_eq!(backend("my-locks/prod?context=a").unwrap().endpoint(), "namespace my-locks");

    for url in ["", "/prod", "a,b", "10.0.0.1:6443", "Locks", "-a", "me:hunter2@locks", &"a".repeat(64)] {
        let error = backend(url).unwrap_err().to_string();
        assert!(error.contains("kubernetes://NAMESPACE") && !error.contains("hunter2"), "{url}: {error}");
    }
}
