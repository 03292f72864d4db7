//! The backend's configuration.

use std::fmt;
use std::path::PathBuf;

use leasehold_core::backend::{Host, Resolver, Secret};

/// Specifies how to reach a cluster and which Kubernetes namespace to store Leases in.
///
/// By default, the backend finds the cluster the same way `kubectl` does: it uses `KUBECONFIG` or
/// `~/.kube/config`, and falls back to the Pod's service account.
///
/// ```
/// use leasehold_kubernetes::{KubernetesBackend, KubernetesConfig};
///
/// let backend = KubernetesBackend::new(KubernetesConfig::new("locks").context("production"))?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone)]
#[must_use]
pub struct KubernetesConfig {
    pub(crate) namespace: String,
    pub(crate) kubeconfig: Option<PathBuf>,
    pub(crate) context: Option<String>,
    pub(crate) client_config: Option<kube::Config>,
    pub(crate) token: Option<Secret>,
    pub(crate) hosts: Vec<Host>,
    pub(crate) resolver: Resolver,
}

impl KubernetesConfig {
    /// Creates a default configuration for the given Kubernetes namespace, which must already
    /// exist.
    pub fn new(namespace: impl Into<String>) -> Self {
        Self {
            namespace: namespace.into(),
            kubeconfig: None,
            context: None,
            client_config: None,
            token: None,
            hosts: Vec::new(),
            resolver: Resolver::system(),
        }
    }

    /// Sets the path of the kubeconfig file, overriding `KUBECONFIG`.
    pub fn kubeconfig(mut self, path: impl Into<PathBuf>) -> Self {
        self.kubeconfig = Some(path.into());
        self
    }

    /// Selects the kubeconfig context to use instead of the current one.
    pub fn context(mut self, name: impl Into<String>) -> Self {
        self.context = Some(name.into());
        self
    }

    /// Uses the given client configuration instead of a kubeconfig file.
    ///
    /// Each session still opens its own connections.
    pub fn client_config(mut self, config: kube::Config) -> Self {
        self.client_config = Some(config);
        self
    }

    /// Authenticates with a bearer token instead of the configured credentials.
    pub fn token(mut self, token: impl Into<Secret>) -> Self {
        self.token = Some(token.into());
        self
    }

    /// Sets the API servers to connect to. Use this if your cluster has no load balancer.
    ///
    /// Each server's certificate must be valid for the host in the configured server URL. This
    /// setting has no effect if you connect through a proxy.
    pub fn hosts(mut self, hosts: impl IntoIterator<Item = Host>) -> Self {
        self.hosts = hosts.into_iter().collect();
        self
    }

    /// Sets the resolver used to look up host names. Defaults to the system resolver.
    pub fn resolver(mut self, resolver: Resolver) -> Self {
        self.resolver = resolver;
        self
    }
}

/// Omits the client's configuration, because its headers and plugins can contain secrets.
impl fmt::Debug for KubernetesConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KubernetesConfig")
            .field("namespace", &self.namespace)
            .field("kubeconfig", &self.kubeconfig)
            .field("context", &self.context)
            .field("hosts", &self.hosts)
            .finish_non_exhaustive()
    }
}
