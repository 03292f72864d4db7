//! The names and addresses of servers.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use crate::contract::backend_error::{BackendError, BackendErrorKind};

/// A server's configured DNS name or IP address, together with its port.
///
/// A host is displayed as `name:port`.
///
/// ```
/// use leasehold_core::config::Host;
///
/// let host = Host::parse("etcd", "[::1]:2379")?;
/// assert_eq!((host.name(), host.port()), ("::1", 2379));
/// assert_eq!(host.to_string(), "[::1]:2379");
/// # Ok::<(), leasehold_core::backend::BackendError>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Host {
    name: String,
    port: u16,
}

impl Host {
    /// Creates a host without validating it.
    ///
    /// Pass IPv6 addresses without brackets.
    pub fn new(name: impl Into<String>, port: u16) -> Self {
        Self { name: name.into(), port }
    }

    /// Parses a host of the form `name:port` or `[address]:port`.
    ///
    /// `service` identifies the service in error messages.
    ///
    /// # Errors
    /// Returns `InvalidConfig` if `text` is not a valid host. The message never quotes `text`,
    /// since it may include a password.
    pub fn parse(service: &str, text: &str) -> Result<Self, BackendError> {
        let invalid = |message| BackendError::new(BackendErrorKind::InvalidConfig, message);
        if text.contains('@') {
            let message = format!("the {service} host contains a user name; set the user separately");
            return Err(invalid(message));
        }

        Self::split(text).map_err(|why| invalid(format!("invalid {service} host: {why}")))
    }

    fn split(text: &str) -> Result<Self, &'static str> {
        let (name, port) = text.rsplit_once(':').ok_or("the port is missing")?;
        let port = match port.parse::<u16>() {
            Ok(number) if number > 0 && !port.starts_with('+') => number,
            _ => return Err("the port is not a number from 1 to 65535"),
        };

        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
        let in_brackets = name.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
        match in_brackets {
            Some(address) if address.parse::<Ipv6Addr>().is_ok() => Ok(Self::new(address, port)),
            None if !name.is_empty() && name.bytes().all(is_allowed) => Ok(Self::new(name, port)),
            _ => Err("the host is neither a name nor an address; put IPv6 addresses in brackets"),
        }
    }

    /// Returns the DNS name, or the IP address without brackets.
    ///
    /// This is the name that TLS certificates are verified against.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the port.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Returns the address if the host is an IP address.
    pub(super) fn address(&self) -> Option<SocketAddr> {
        let ip: IpAddr = self.name.parse().ok()?;
        Some(SocketAddr::new(ip, self.port))
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, port } = self;
        if name.contains(':') { write!(f, "[{name}]:{port}") } else { write!(f, "{name}:{port}") }
    }
}

/// One of the addresses that a [`Host`] resolves to.
///
/// An endpoint is displayed as `name:port (address)`, or just as the address if the host is an IP
/// address.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Endpoint {
    pub(super) host: Host,
    pub(super) address: SocketAddr,
}

impl Endpoint {
    /// Returns the host that this address belongs to.
    pub fn host(&self) -> &Host {
        &self.host
    }

    /// Returns the address to connect to.
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, address } = self;
        match host.address() {
            Some(_) => write!(f, "{host}"),
            None if address.port() == host.port => write!(f, "{host} ({})", address.ip()),
            None => write!(f, "{host} ({address})"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_hosts_are_displayed_as_written() {
        for text in ["localhost:2379", "10.0.0.1:2379", "[::1]:2379", "etcd-0.etcd.svc:1", "my_etcd:65535"] {
            assert_eq!(Host::parse("etcd", text).unwrap().to_string(), text);
        }
    }

    #[test]
    fn invalid_hosts_are_rejected_without_showing_a_password() {
        let ports = ["", "a", "a:", "a:0", "a:65536", "a:+1"];
        let names =
            [":1", "::1:1", "[a]:1", "a b:1", "redis://a:1", "a:1,b:2", "app:hunter2@a:1", "app:hunter2"];
        for text in ports.into_iter().chain(names) {
            let error = Host::parse("Redis", text).unwrap_err();
            assert_eq!(error.kind(), BackendErrorKind::InvalidConfig, "{text}");
            assert!(!format!("{error:?}").contains("hunter2"), "{error:?}");
        }
    }
}
