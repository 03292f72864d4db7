//! The options of the backend.

use std::fmt;
use std::path::PathBuf;

use leasehold_core::backend::{Host, Resolver, Secret};

/// The way to a cluster, and the Kubernetes namespace for the Leases.
///
/// By default, the backend finds the cluster as `kube` does: through `KUBECONFIG` or
/// `~/.kube/config`, and otherwise through the Pod's service account.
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
    /// Creates the default options for an existing Kubernetes namespace.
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

    /// Sets the kubeconfig file, instead of `KUBECONFIG`.
    pub fn kubeconfig(mut self, path: impl Into<PathBuf>) -> Self {
        self.kubeconfig = Some(path.into());
        self
    }

    /// Sets the context of the kubeconfig, instead of its current context.
    pub fn context(mut self, name: impl Into<String>) -> Self {
        self.context = Some(name.into());
        self
    }

    /// Sets the configuration of the client, instead of any kubeconfig. Each session still has its
    /// own connections.
    pub fn client_config(mut self, config: kube::Config) -> Self {
        self.client_config = Some(config);
        self
    }

    /// Sets a bearer token, instead of the configured credentials.
    pub fn token(mut self, token: impl Into<Secret>) -> Self {
        self.token = Some(token.into());
        self
    }

    /// Sets the API servers of a cluster without a load balancer. Each certificate must be valid
    /// for the host of the configured server. Has no effect with a proxy.
    pub fn hosts(mut self, hosts: impl IntoIterator<Item = Host>) -> Self {
        self.hosts = hosts.into_iter().collect();
        self
    }

    /// Sets the source of the hosts' addresses. Defaults to the operating system.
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
