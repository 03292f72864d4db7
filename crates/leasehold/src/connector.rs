//! The mapping from URL schemes to backends.

use std::collections::BTreeMap;
use std::sync::Arc;

use leasehold_core::backend::{Scheme, ServiceUrl};
use leasehold_core::config::Secret;
use leasehold_core::{Coordinator, CoordinatorBuilder, Error, ErrorKind};

/// The built-in schemes that were not compiled in, each with its feature.
const DISABLED_SCHEMES: &[(&str, &str)] = &[
    #[cfg(not(feature = "memory"))]
    ("memory", "memory"),
    #[cfg(not(feature = "etcd"))]
    ("etcd", "etcd"),
    #[cfg(not(feature = "etcd-tls"))]
    ("etcds", "etcd-tls"),
    #[cfg(not(feature = "zookeeper"))]
    ("zookeeper", "zookeeper"),
    #[cfg(not(feature = "zookeeper-tls"))]
    ("zookeepers", "zookeeper-tls"),
    #[cfg(not(feature = "redis"))]
    ("redis", "redis"),
    #[cfg(not(feature = "redis"))]
    ("redis+sentinel", "redis"),
    #[cfg(not(feature = "redis"))]
    ("redis+cluster", "redis"),
    #[cfg(not(feature = "redis-tls"))]
    ("rediss", "redis-tls"),
    #[cfg(not(feature = "redis-tls"))]
    ("rediss+sentinel", "redis-tls"),
    #[cfg(not(feature = "redis-tls"))]
    ("rediss+cluster", "redis-tls"),
    #[cfg(not(feature = "redis"))]
    ("valkey", "redis"),
    #[cfg(not(feature = "redis-tls"))]
    ("valkeys", "redis-tls"),
    #[cfg(not(feature = "postgres"))]
    ("postgres", "postgres"),
    #[cfg(not(feature = "postgres"))]
    ("postgresql", "postgres"),
    #[cfg(not(feature = "sqlite"))]
    // On many systems, the plain `sqlite` feature fails to link against the system library.
    ("sqlite", "sqlite-bundled"),
    #[cfg(not(feature = "kubernetes"))]
    ("kubernetes", "kubernetes"),
];

/// A registry of URL schemes, for connecting to built-in and third-party backends.
///
/// There is no global registry. To use a third-party backend, add its [`Scheme`] to a connector and
/// connect through that connector. If you want to write a backend of your own, see the guide in
/// `leasehold-testkit`.
///
/// ```
/// # use std::sync::Arc;
/// # use leasehold_core::backend::{BackendError, LockBackend, Scheme, ServiceUrl};
/// # #[derive(Debug)]
/// # struct ConsulScheme;
/// # impl Scheme for ConsulScheme {
/// #     fn names(&self) -> &'static [&'static str] { &["consul"] }
/// #     fn backend(&self, _: &mut ServiceUrl) -> Result<Arc<dyn LockBackend>, BackendError> {
/// #         Ok(Arc::new(leasehold::memory::MemoryService::new().backend()))
/// #     }
/// # }
/// # async fn example() -> Result<(), leasehold::Error> {
/// let connector = leasehold::Connector::new().scheme(ConsulScheme)?;
/// let coordinator = connector.connect("consul://me:secret@host/prod?ttl=15s").await?;
/// let other = connector.connect("memory://").await?; // built-in schemes still work
/// # Ok(()) }
/// # tokio::runtime::Runtime::new().unwrap().block_on(example()).unwrap();
/// ```
#[derive(Debug, Clone)]
pub struct Connector {
    schemes: BTreeMap<&'static str, Arc<dyn Scheme>>,
    password: Option<Secret>,
}

impl Connector {
    /// Creates a connector with all the built-in backends whose Cargo features are enabled.
    pub fn new() -> Self {
        let built_in: &[Arc<dyn Scheme>] = &[
            #[cfg(feature = "memory")]
            Arc::new(leasehold_memory::MemoryScheme),
            #[cfg(feature = "etcd")]
            Arc::new(leasehold_etcd::EtcdScheme),
            #[cfg(feature = "zookeeper")]
            Arc::new(leasehold_zookeeper::ZooKeeperScheme),
            #[cfg(feature = "redis")]
            Arc::new(leasehold_redis::RedisScheme),
            #[cfg(feature = "postgres")]
            Arc::new(leasehold_postgres::PostgresScheme),
            #[cfg(feature = "sqlite")]
            Arc::new(leasehold_sqlite::SqliteScheme),
            #[cfg(feature = "kubernetes")]
            Arc::new(leasehold_kubernetes::KubernetesScheme),
        ];

        let mut schemes = BTreeMap::new();
        for scheme in built_in {
            for name in scheme.names() {
                schemes.insert(*name, scheme.clone());
            }
        }
        Self { schemes, password: None }
    }

    /// Registers a backend under each of its scheme names.
    ///
    /// # Errors
    /// Returns [`ErrorKind::SchemeTaken`] if a name is already registered. You can reuse the name
    /// of a built-in backend whose Cargo feature is disabled. Returns
    /// [`ErrorKind::InvalidArgument`] if a name is not a valid URL scheme or if `scheme` has no
    /// names.
    pub fn scheme(mut self, scheme: impl Scheme) -> Result<Self, Error> {
        let scheme: Arc<dyn Scheme> = Arc::new(scheme);
        if scheme.names().is_empty() {
            let detail = format!("{scheme:?} has no scheme name");
            return Err(Error::new(ErrorKind::InvalidArgument, "scheme", detail));
        }

        for name in scheme.names() {
            if !is_valid_scheme(name) {
                let detail = format!(
                    "{name:?} is not a valid URL scheme: use lower-case letters, digits, '+', '-' and '.'"
                );
                return Err(Error::new(ErrorKind::InvalidArgument, "scheme", detail));
            }

            let previous = self.schemes.insert(name, scheme.clone());
            if let Some(other) = previous {
                let detail = format!("{name}:// is taken by {other:?}, so {scheme:?} cannot use it");
                return Err(Error::new(ErrorKind::SchemeTaken, "scheme", detail));
            }
        }
        Ok(self)
    }

    /// Sets the password to use when connecting. To fetch the password dynamically, pass a `Secret`
    /// created from a [callback](Secret::from_callback).
    ///
    /// Once you set a password here, the connector rejects any URL that also specifies a password.
    #[must_use]
    pub fn password(mut self, password: impl Into<Secret>) -> Self {
        self.password = Some(password.into());
        self
    }

    /// Returns the registered schemes in alphabetical order.
    pub fn schemes(&self) -> impl Iterator<Item = &'static str> + '_ {
        self.schemes.keys().copied()
    }

    /// Connects like [`connect`](crate::connect), using this connector's schemes.
    ///
    /// # Errors
    /// Same as [`connect`](crate::connect).
    ///
    /// # Cancel safety
    /// Same as [`connect`](crate::connect).
    pub async fn connect(&self, url: impl AsRef<str>) -> Result<Coordinator, Error> {
        self.builder(url)?.connect().await
    }

    /// Connects in the background, like [`connect_lazy`](crate::connect_lazy).
    ///
    /// # Errors
    /// Same as [`connect_lazy`](crate::connect_lazy).
    pub fn connect_lazy(&self, url: impl AsRef<str>) -> Result<Coordinator, Error> {
        self.builder(url)?.connect_lazy()
    }

    /// Returns a builder, like [`builder`](crate::builder).
    ///
    /// You can also pass the builder to
    /// [`blocking::Coordinator::connect`](crate::blocking::Coordinator::connect).
    ///
    /// # Errors
    /// Same as [`builder`](crate::builder).
    pub fn builder(&self, url: impl AsRef<str>) -> Result<CoordinatorBuilder, Error> {
        let url = ServiceUrl::parse(url.as_ref()).map_err(connect_error)?;
        self.builder_for(url)
    }

    /// Like [`builder`](Self::builder), for a URL that is already parsed.
    #[doc(hidden)]
    pub fn builder_for(&self, mut url: ServiceUrl) -> Result<CoordinatorBuilder, Error> {
        let Some(scheme) = self.schemes.get(url.scheme()) else {
            return Err(self.no_backend_error(url.scheme()));
        };

        url.read_password().map_err(connect_error)?;
        if let Some(password) = self.password.clone() {
            url.set_password(password).map_err(connect_error)?;
        }

        let backend_error = |error| {
            let service = scheme.names().first().copied().unwrap_or_default();
            connect_error(error).with_backend(service)
        };
        let backend = scheme.backend(&mut url).map_err(backend_error)?;
        url.finish().map_err(backend_error)?;

        Coordinator::builder(backend).apply_url(&url).map_err(connect_error)
    }

    fn no_backend_error(&self, scheme: &str) -> Error {
        let disabled = DISABLED_SCHEMES.iter().find(|(absent, _)| *absent == scheme);
        if let Some((_, feature)) = disabled {
            let detail =
                format!("{scheme}:// requires leasehold's {feature:?} feature, which is not enabled");
            return Error::new(ErrorKind::FeatureNotEnabled, "connect", detail);
        }

        let known: Vec<_> = self.schemes().map(|known| format!("{known}://")).collect();
        let known = if known.is_empty() { "none".into() } else { known.join(", ") };
        let hint = match usual_scheme(scheme).or_else(|| self.closest_scheme(scheme)) {
            Some(meant) => format!("; did you mean {meant}://?"),
            None => String::new(),
        };

        let detail = format!("unknown URL scheme {scheme:?}{hint}; known schemes: {known}");
        Error::new(ErrorKind::UnknownScheme, "connect", detail)
    }

    /// Returns the registered scheme most similar to `scheme`, provided that the edit distance is
    /// at most two and no more than a third of `scheme`'s length.
    fn closest_scheme(&self, scheme: &str) -> Option<&'static str> {
        let distance = |known: &&str| strsim::damerau_levenshtein(known, scheme);
        let closest = self.schemes().min_by_key(distance)?;

        let max_distance = (scheme.len() / 3).min(2);
        if distance(&closest) <= max_distance { Some(closest) } else { None }
    }
}

impl Default for Connector {
    fn default() -> Self {
        Self::new()
    }
}

/// Returns the built-in scheme for the service that other programs address as `scheme`.
fn usual_scheme(scheme: &str) -> Option<&'static str> {
    // SQLAlchemy appends the driver, as in `postgresql+psycopg`.
    match scheme.split('+').next()? {
        "zk" => Some("zookeeper"),
        "http" | "grpc" | "etcd3" => Some("etcd"),
        "https" | "grpcs" => Some("etcds"),
        "pg" | "pgsql" | "psql" | "postgres" | "postgresql" => Some("postgres"),
        "k8s" | "kube" => Some("kubernetes"),
        "file" | "sqlite" => Some("sqlite"),
        _ => None,
    }
}

/// Returns `true` if `name` is a valid RFC 3986 scheme in lower case, which is how `ServiceUrl`
/// normalises schemes.
fn is_valid_scheme(name: &str) -> bool {
    name.starts_with(|c: char| c.is_ascii_lowercase())
        && name.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b"+-.".contains(&b))
}

fn connect_error(error: leasehold_core::backend::BackendError) -> Error {
    Error::from_backend("connect", Arc::new(error))
}
