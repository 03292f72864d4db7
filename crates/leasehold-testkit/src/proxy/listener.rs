use std::io;
use std::time::Duration;

use rustix::net::{Shutdown, shutdown};
use tokio::net::{TcpListener, TcpStream};

/// Between attempts to accept while the machine is out of something.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(10);

/// Where clients come in.
pub(super) struct Listener {
    /// Another handle of the listener, to ask the kernel without waiting: the runtime may not have heard of a client that
    /// is connected already.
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

    /// The next client. Errors of accepting concern one client and no other.
    pub(super) async fn accept(&self) -> TcpStream {
        loop {
            match self.listener.accept().await {
                Ok((client, _)) => return client,
                Err(_) => tokio::time::sleep(ACCEPT_RETRY_DELAY).await,
            }
        }
    }

    /// A client that is connected already.
    pub(super) fn try_accept(&self) -> Option<TcpStream> {
        let (client, _) = self.std_listener.accept().ok()?;
        client.set_nonblocking(true).ok()?;
        TcpStream::from_std(client).ok()
    }
}

impl Drop for Listener {
    /// Refuses clients from now on. Closing the listener is not enough: a child process keeps a copy of it until it executes its program.
    fn drop(&mut self) {
        // It fails for no socket that listens.
        let _ = shutdown(&self.std_listener, Shutdown::Both);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::servers::Port;

    #[tokio::test]
    async fn a_closed_listener_refuses_clients_despite_a_copied_handle() {
        let port = Port::reserve().unwrap();
        let listener = Listener::bind(&port.endpoint()).unwrap();
        let copy = listener.std_listener.try_clone().unwrap();
        drop(listener);
        let refused = TcpStream::connect(port.endpoint()).await.unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::ConnectionRefused);
        Listener::bind(&port.endpoint()).expect("a new door on the same port");
        drop(copy);
    }
}
