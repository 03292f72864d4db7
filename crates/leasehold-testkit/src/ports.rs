//! Port reservations that survive server restarts.
//!
//! # Implementation
//!
//! A port must stay reserved while its server is down, or the restart could fail or a client could
//! reconnect to the wrong process. There are three ways to lose a port:
//!
//! 1. The kernel assigns ephemeral ports to outgoing connections, so a reconnecting client could
//!    even connect to itself. Ports are therefore chosen outside the ephemeral range.
//! 2. Another fixture chooses the same port. To prevent this, a [`Port`] binds an abstract unix
//!    socket named after the port. Like ports, abstract names belong to the network namespace, are
//!    bound atomically, and are freed when the process dies.
//! 3. An unrelated program binds the port after it is checked but before the server starts. In that
//!    case, startup is retried with different ports.

use std::net::{Ipv4Addr, TcpListener};
use std::ops::RangeInclusive;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU32, Ordering};
use std::{fs, io};

/// The lowest port to use. Lower ports belong to well-known services.
const LOWEST: u16 = 10_000;

/// The ephemeral range to assume if the kernel's setting cannot be read.
const USUAL_EPHEMERAL: RangeInclusive<u16> = 32_768..=60_999;

/// An unused port that is reserved for a test server.
///
/// No other fixture can reserve the port until this value is dropped. The kernel won't assign the
/// port to outgoing connections either, so you can restart a server on the same port.
///
/// ```
/// let port = leasehold_testkit::Port::reserve()?;
/// let server = std::net::TcpListener::bind(port.endpoint())?;
/// # Ok::<(), std::io::Error>(())
/// ```
#[derive(Debug)]
pub struct Port {
    host: Ipv4Addr,
    number: u16,
    _reservation: UnixListener,
}

impl Port {
    /// Reserves a port on 127.0.0.1.
    ///
    /// # Errors
    /// Returns an error if no port is free or a socket cannot be opened.
    pub fn reserve() -> io::Result<Self> {
        Self::reserve_at(Ipv4Addr::LOCALHOST)
    }

    /// Reserves a port on `host`, which must be one of this machine's addresses.
    ///
    /// The port's availability is always checked on 127.0.0.1, regardless of `host`.
    ///
    /// # Errors
    /// See [`reserve`](Self::reserve).
    pub fn reserve_at(host: Ipv4Addr) -> io::Result<Self> {
        static USABLE: LazyLock<Vec<u16>> = LazyLock::new(|| usable(ephemeral()));
        let usable = &*USABLE;
        for _ in 0..usable.len() {
            let number = usable[next_index(usable.len())];
            match reserve(number) {
                Ok(port) => return Ok(Self { host, ..port }),
                Err(error) if error.kind() == io::ErrorKind::AddrInUse => continue,
                Err(error) => return Err(error),
            }
        }
        Err(io::Error::new(io::ErrorKind::AddrNotAvailable, "no free port on 127.0.0.1"))
    }

    /// Returns the host's IP address.
    pub fn host(&self) -> Ipv4Addr {
        self.host
    }

    /// Returns the port number.
    pub fn number(&self) -> u16 {
        self.number
    }

    /// Returns `host:port`.
    pub fn endpoint(&self) -> String {
        format!("{}:{}", self.host, self.number)
    }
}

fn reserve(number: u16) -> io::Result<Port> {
    let name = SocketAddr::from_abstract_name(format!("leasehold-testkit-port-{number}"))?;
    let reservation = UnixListener::bind_addr(&name)?;
    TcpListener::bind((Ipv4Addr::LOCALHOST, number))?;
    Ok(Port { host: Ipv4Addr::LOCALHOST, number, _reservation: reservation })
}

/// Returns the next index. The start is random, so concurrent processes rarely collide.
fn next_index(len: usize) -> usize {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    static START: std::sync::OnceLock<u32> = std::sync::OnceLock::new();
    let start = *START.get_or_init(|| getrandom::u32().unwrap_or(std::process::id()) >> 1);
    (start as usize + NEXT.fetch_add(1, Ordering::Relaxed) as usize) % len
}

fn ephemeral() -> RangeInclusive<u16> {
    let text = fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").unwrap_or_default();
    let mut bounds = text.split_whitespace().map(str::parse);
    match (bounds.next(), bounds.next()) {
        (Some(Ok(low)), Some(Ok(high))) => low..=high,
        _ => USUAL_EPHEMERAL,
    }
}

/// Returns the ports outside the ephemeral range, or all ports if too few are outside.
fn usable(ephemeral: RangeInclusive<u16>) -> Vec<u16> {
    let outside: Vec<u16> = (LOWEST..=u16::MAX).filter(|port| !ephemeral.contains(port)).collect();
    if outside.len() >= 500 { outside } else { (LOWEST..=u16::MAX).collect() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_stays_reserved_until_dropped() {
        let port = Port::reserve().unwrap();
        let again = reserve(port.number()).unwrap_err();
        assert_eq!(again.kind(), io::ErrorKind::AddrInUse);
        let number = port.number();
        drop(port);
        reserve(number).unwrap();
    }

    #[test]
    fn a_port_in_use_cannot_be_reserved() {
        let stranger = TcpListener::bind("127.0.0.1:0").unwrap();
        assert!(reserve(stranger.local_addr().unwrap().port()).is_err());
    }

    #[test]
    fn ports_avoid_the_ephemeral_range() {
        assert!(!ephemeral().contains(&Port::reserve().unwrap().number()));
        assert!(usable(32_768..=60_999).iter().all(|port| !(32_768..=60_999).contains(port)));
        assert_eq!(usable(1_024..=65_535).len(), usize::from(u16::MAX - LOWEST) + 1);
    }
}
