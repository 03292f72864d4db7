//! Which service, and where in it: the one place that knows how the command line names it.

use std::time::Duration;

use clap::Args;
use leasehold::{Coordinator, CoordinatorBuilder, HolderInfo};

use crate::exit::CliError;

/// How long a session that is given up may take to end.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

/// The service.
#[derive(Debug, Clone, Args)]
pub(crate) struct ConnectionArgs {
    /// The service, as etcd://HOST:PORT/NAMESPACE, zookeeper://…, redis://…,
    /// redis+sentinel://… or redis+cluster://…; by TLS etcds://…, zookeepers://…,
    /// rediss://…
    ///
    /// A password in it is seen by whoever lists processes: set LEASEHOLD_URL, or
    /// say by ?password_file=PATH or ?password_env=NAME where the password is.
    #[arg(long, global = true, env = "LEASEHOLD_URL", hide_env_values = true, value_name = "URL", value_parser = parse_url)]
    url: Option<String>,
}

/// After an empty variable, the next word of the command line stands in the URL's place.
fn parse_url(text: &str) -> Result<String, &'static str> {
    match text.is_empty() || text.contains(':') {
        true => Ok(text.to_owned()),
        false => Err("--url, or LEASEHOLD_URL, takes a URL such as etcd://HOST:PORT"),
    }
}

impl ConnectionArgs {
    /// The URL, if it names a service that processes can share.
    pub(crate) fn url(&self) -> Result<&str, CliError> {
        let Some(url) = self.url.as_deref().filter(|url| !url.is_empty()) else {
            return Err(CliError::usage(
                "no service is named; give --url or set LEASEHOLD_URL, as in etcd://127.0.0.1:2379",
            ));
        };
        let scheme = url.split_once(':').map_or("", |(scheme, _)| scheme);
        if scheme.eq_ignore_ascii_case("memory") {
            return Err(CliError::usage(
                "memory:// lives in one process, so nobody else could meet this one there; name a \
                 service, as in etcd://127.0.0.1:2379",
            ));
        }
        Ok(url)
    }

    /// The hosts of the URL, which has been read before.
    pub(crate) fn hosts(&self) -> Result<&str, CliError> {
        let url = self.url()?;
        let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
        let authority = rest.split(['/', '?']).next().unwrap_or_default();
        Ok(authority.rsplit('@').next().unwrap_or_default())
    }

    /// What connects to it.
    pub(crate) fn builder(&self) -> Result<CoordinatorBuilder, CliError> {
        Ok(leasehold::builder(self.url()?)?)
    }

    /// Connects, with a TTL other than the URL's and in words that others can read, where they are given.
    pub(crate) async fn connect(
        &self,
        ttl: Option<Duration>,
        purpose: Option<&str>,
    ) -> Result<Coordinator, CliError> {
        let mut builder = self.builder()?;
        if let Some(ttl) = ttl {
            builder = builder.ttl(ttl);
        }
        if let Some(purpose) = purpose {
            builder = builder.holder(HolderInfo::this_process().with_purpose(purpose));
        }
        Ok(builder.connect().await?)
    }
}

/// Ends the session; what it has not given up by then is free after the TTL.
pub(crate) async fn close_session(coordinator: &Coordinator) {
    // Whatever is left is the service's to remove, and nobody waits for it here.
    let _ = coordinator.shutdown(SHUTDOWN_TIMEOUT).await;
}
