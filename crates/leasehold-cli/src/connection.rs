//! The options that select the service and the namespace.

use std::time::Duration;

use clap::Args;
use leasehold::backend::ServiceUrl;
use leasehold::config::HolderInfo;
use leasehold::{Coordinator, CoordinatorBuilder};

use crate::exit::CliError;

/// Timeout for closing a session.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

const URL_FORMS: &str = "such as etcd://127.0.0.1:2379, or sqlite:///path/to/locks.db for a single machine";

/// A prefix that matches every scheme.
const ANY_SCHEME: &str = "";

/// The service.
#[derive(Debug, Clone, Args)]
pub(crate) struct ConnectionArgs {
    /// The service to connect to: etcd://HOST:PORT/NAMESPACE, zookeeper://…, redis://…,
    /// redis+sentinel://…, redis+cluster://… or postgres://HOST/DATABASE/NAMESPACE. For TLS, use
    /// etcds://…, zookeepers://…, rediss://… or postgres://…?sslmode=verify-full. In a Kubernetes
    /// cluster, you can use kubernetes://NAMESPACE/PREFIX, and on a single machine without a
    /// server, sqlite:///PATH?namespace=NAMESPACE
    ///
    /// A password on the command line is visible in the process list. To avoid that, set
    /// LEASEHOLD_URL, or use ?password_file=PATH or ?password_env=NAME.
    #[arg(long, global = true, env = "LEASEHOLD_URL", hide_env_values = true, value_name = "URL", value_parser = parse_url)]
    url: Option<String>,
}

/// Rejects a plain word. With `--url $EMPTY`, the next argument takes the URL's place.
fn parse_url(text: &str) -> Result<String, &'static str> {
    if text.is_empty() || text.contains(':') {
        Ok(text.to_owned())
    } else {
        Err("--url or LEASEHOLD_URL must be a URL such as etcd://HOST:PORT or sqlite:///PATH")
    }
}

impl ConnectionArgs {
    /// Returns the URL, if it names a service that processes can share.
    pub(crate) fn url(&self) -> Result<&str, CliError> {
        let url = self.url.as_deref().unwrap_or_default();
        if url.is_empty() {
            // A default file would let two machines run the same job.
            return Err(CliError::usage(format!(
                "no service was specified; set --url or LEASEHOLD_URL to a URL {URL_FORMS}"
            )));
        }

        let scheme = url.split_once(':').map_or("", |(scheme, _)| scheme);
        if scheme.eq_ignore_ascii_case("memory") {
            let problem = "memory:// exists in one process only, so its locks cannot be shared";
            return Err(CliError::usage(format!("{problem}; use a URL {URL_FORMS}")));
        }

        Ok(url)
    }

    pub(crate) fn parsed_url(&self) -> Result<ServiceUrl, CliError> {
        ServiceUrl::parse(self.url()?).map_err(|error| CliError::usage(error.to_string()))
    }

    /// Creates the backend. `ttl` overrides the URL's TTL, and `purpose` is shown to other clients.
    ///
    /// Clones of the builder share the backend, including its authentication and its last good
    /// server.
    pub(crate) fn builder(
        &self,
        ttl: Option<Duration>,
        purpose: Option<&str>,
    ) -> Result<CoordinatorBuilder, CliError> {
        // If this process is killed, its lock must stay until the watchdog has killed the job.
        let builder = leasehold::builder(self.url()?)?.supervised();
        let is_file = builder.backend_name() == "sqlite";
        let mut builder = builder.include_children(is_file);

        if let Some(ttl) = ttl {
            builder = builder.ttl(ttl);
        }
        if let Some(purpose) = purpose {
            builder = builder.holder(HolderInfo::this_process().with_purpose(purpose));
        }
        Ok(builder)
    }

    /// Returns the same service with a URL that doesn't set anything up. A new table in PostgreSQL
    /// can break the application's logical replication, and a recovery directory would be owned by
    /// the operator rather than the application's user.
    pub(crate) fn without_setup(&self) -> Result<Self, CliError> {
        let without_schema = self.with_option("postgres", "create_schema", Some("false"))?;
        without_schema.with_option(ANY_SCHEME, "recovery_dir", None)
    }

    /// Returns the same service with a read-only URL.
    pub(crate) fn read_only(&self) -> Result<Self, CliError> {
        self.with_option(ANY_SCHEME, "read_only", Some("true"))
    }

    /// Returns the same service, with the `name` option set to `value` or removed if the URL starts
    /// with `scheme`.
    fn with_option(&self, scheme: &str, name: &str, value: Option<&str>) -> Result<Self, CliError> {
        let url = self.url()?;
        if !url.to_ascii_lowercase().starts_with(scheme) {
            return Ok(Self { url: Some(url.to_owned()) });
        }

        let (address, options) = split_off_options(url);
        let kept = options.split_terminator('&').filter(|option| option.split('=').next() != Some(name));
        let added = value.map(|value| format!("{name}={value}"));
        let options: Vec<_> = kept.chain(added.as_deref()).collect();

        Ok(Self { url: Some(format!("{address}?{}", options.join("&"))) })
    }

    /// Connects with the URL's options, for a command that acts only on existing data.
    pub(crate) async fn connect(&self) -> Result<Coordinator, CliError> {
        let builder = self.without_setup()?.builder(None, None)?;
        Ok(builder.connect().await?)
    }
}

/// Splits a URL at the `?` before its options.
fn split_off_options(url: &str) -> (&str, &str) {
    // If the `?` is part of a password, an `@` follows it before any `=`.
    let is_in_password = |rest: &str| rest.matches(['@', '=']).next() == Some("@");

    let mut splits = url.match_indices('?').map(|(at, _)| (&url[..at], &url[at + 1..]));
    splits.find(|(_, rest)| !is_in_password(rest)).unwrap_or((url, ""))
}

/// Closes the session. Locks that are not released in time expire after the TTL.
pub(crate) async fn close_session(coordinator: &Coordinator) {
    // After an error, the service removes the remaining entries.
    let _ = coordinator.shutdown(SHUTDOWN_TIMEOUT).await;
}
