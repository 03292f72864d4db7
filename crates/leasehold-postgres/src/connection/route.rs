//! Routes to the configured servers: TCP and Unix sockets.

use std::path::PathBuf;
use std::{fmt, io};

use leasehold_core::backend::{BackendError, Endpoint, Endpoints, Host};
use tokio::net::TcpStream;
use tokio_util::either::Either;

use crate::config::PostgresConfig;
use crate::error::invalid_config;

pub(crate) const DEFAULT_PORT: u16 = 5432;

/// A run of consecutive TCP hosts, or a single Unix socket.
pub(crate) enum Route {
    Tcp(Endpoints),
    Unix(PathBuf),
}

impl Route {
    /// Returns the routes in the order of the hosts. There is at least one route.
    pub(crate) fn all(config: &PostgresConfig) -> Result<Vec<Self>, BackendError> {
        if config.hosts.is_empty() {
            return Err(invalid_config("no PostgreSQL host was specified"));
        }

        let route = |hosts: &[String]| {
            if is_socket(&hosts[0]) {
                return Ok(Self::Unix(socket_path(&hosts[0])));
            }
            let hosts: Result<Vec<_>, _> = hosts.iter().map(|host| tcp_host(host)).collect();
            Ok(Self::Tcp(Endpoints::new(hosts?, config.resolver.clone())))
        };

        config.hosts.chunk_by(|host, next| !is_socket(host) && !is_socket(next)).map(route).collect()
    }

    /// Returns the servers found by the last lookup.
    pub(crate) fn known_servers(&self) -> Vec<Server> {
        match self {
            Self::Tcp(endpoints) => endpoints.known().into_iter().map(Server::Tcp).collect(),
            Self::Unix(path) => vec![Server::Unix(path.clone())],
        }
    }
}

impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(endpoints) => endpoints.fmt(f),
            Self::Unix(path) => path.display().fmt(f),
        }
    }
}

/// Returns `true` if a configured host is the directory of a Unix socket.
pub(crate) fn is_socket(host: &str) -> bool {
    host.starts_with('/')
}

fn socket_path(host: &str) -> PathBuf {
    let (directory, port) = if let Some((directory, port)) = host.rsplit_once(':')
        && let Ok(port) = port.parse()
    {
        (directory, port)
    } else {
        (host, DEFAULT_PORT)
    };

    PathBuf::from(directory).join(format!(".s.PGSQL.{port}"))
}

fn tcp_host(host: &str) -> Result<Host, BackendError> {
    let has_port = host.contains(':') && !host.ends_with(']');
    if has_port {
        Host::parse("PostgreSQL", host)
    } else {
        Host::parse("PostgreSQL", &format!("{host}:{DEFAULT_PORT}"))
    }
}

/// A byte stream to a server.
#[cfg(unix)]
pub(crate) type Socket = Either<TcpStream, tokio::net::UnixStream>;
#[cfg(not(unix))]
pub(crate) type Socket = Either<TcpStream, tokio::io::Empty>;

/// The address of a single server.
pub(crate) enum Server {
    Tcp(Endpoint),
    Unix(PathBuf),
}

impl Server {
    pub(crate) async fn open(&self) -> io::Result<Socket> {
        match self {
            Self::Tcp(endpoint) => {
                let socket = TcpStream::connect(endpoint.address()).await?;
                socket.set_nodelay(true)?;
                Ok(Either::Left(socket))
            }
            #[cfg(unix)]
            Self::Unix(path) => Ok(Either::Right(tokio::net::UnixStream::connect(path).await?)),
            #[cfg(not(unix))]
            Self::Unix(_) => Err(io::ErrorKind::Unsupported.into()),
        }
    }
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(endpoint) => endpoint.fmt(f),
            Self::Unix(path) => path.display().fmt(f),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn routes(hosts: &[&str]) -> Result<Vec<String>, BackendError> {
        Ok(Route::all(&PostgresConfig::new(hosts.to_vec()))?.iter().map(Route::to_string).collect())
    }

    #[test]
    fn hosts_keep_their_order_and_get_the_default_port() {
        assert_eq!(
            routes(&["db", "[::1]", "/run/pg", "/a:b:7", "[::1]:7"]).unwrap(),
            ["db:5432,[::1]:5432", "/run/pg/.s.PGSQL.5432", "/a:b/.s.PGSQL.7", "[::1]:7"]
        );
    }

    #[test]
    fn missing_or_invalid_hosts_are_rejected() {
        assert!(routes(&[]).is_err());
        for host in ["", ":1", "db:", "db:0", "db:x", "[::1", "[::1]7", "no host", "me:secret@db"] {
            assert!(!routes(&["db", host]).unwrap_err().to_string().contains("secret"), "{host}");
        }
    }
}
