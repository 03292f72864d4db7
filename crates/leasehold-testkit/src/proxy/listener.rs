use std::io;
use std::time::Duration;

use rustix::net::{Shutdown, shutdown};
use tokio::net::{TcpListener, TcpStream};

/// The delay after `accept` fails, for example for lack of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(10);

/// The proxy's listening socket.
pub(super) struct Listener {
    /// A second handle, for asking the kernel directly. The runtime may not yet know about a client
    /// that is already connected.
    std_listener: std::net::TcpListener,
    listener: TcpListener,
}

impl Listener {
    pub(super) fn bind(endpoint: &str) -> io::Result<Self> {
        let direct = std::net::TcpListener::bind(endpoint)?;
        direct.set_nonblocking(true)?;
        let listener = TcpListener::from_std(direct.try_clone()?)?;
        Ok(Self { std_listener: direct, listener })
    }

    /// Accepts the next client. Retries after an error, which affects only a single client.
    pub(super) async fn accept(&self) -> TcpStream {
        loop {
            match self.listener.accept().await {
                Ok((client, _)) => return client,
                Err(_) => tokio::time::sleep(ACCEPT_RETRY_DELAY).await,
            }
        }
    }

    /// Accepts a client that is already connected, without waiting.
    pub(super) fn try_accept(&self) -> Option<TcpStream> {
        let (client, _) = self.std_listener.accept().ok()?;
        client.set_nonblocking(true).ok()?;
        TcpStream::from_std(client).ok()
    }
}

impl Drop for Listener {
    /// Refuses new clients. Closing the socket is not enough, because a forked child keeps a copy
    /// until it calls `exec`.
    fn drop(&mut self) {
        // This cannot fail on a listening socket.
        let _ = shutdown(&self.std_listener, Shutdown::Both);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Port;

    #[tokio::test]
    async fn a_dropped_listener_refuses_connections_even_if_its_socket_was_cloned() {
        let port = Port::reserve().unwrap();
        let listener = Listener::bind(&port.endpoint()).unwrap();
        let copy = listener.std_listener.try_clone().unwrap();
        drop(listener);
        let refused = TcpStream::connect(port.endpoint()).await.unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::ConnectionRefused);
        Listener::bind(&port.endpoint()).expect("the port can be bound again");
        drop(copy);
    }
}
