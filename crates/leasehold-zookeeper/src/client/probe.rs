//! Sends four-letter commands to a single server, without opening a session.

use std::{fmt, io};

use leasehold_core::backend::{BackendError, BackendErrorKind, Endpoint};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::client::ensemble::Ensemble;
#[cfg(feature = "tls")]
use crate::client::tls::TlsSettings;

/// A real ZooKeeper server sends much less.
const MAX_RESPONSE_BYTES: u64 = 64 * 1024;

#[cfg(feature = "tls")]
const WHAT: &str = "checking a server";

/// Returns `true` if the server replies or closes the connection, and keeps waiting for as long as
/// it is silent.
pub(crate) async fn is_responsive(ensemble: &Ensemble, endpoint: Endpoint) -> bool {
    ServerProbe::new(ensemble, endpoint).send_command("srvr").await.is_ok()
}

pub(crate) struct ServerProbe {
    pub(crate) endpoint: Endpoint,
    #[cfg(feature = "tls")]
    tls_settings: Option<TlsSettings>,
}

impl ServerProbe {
    #[cfg_attr(not(feature = "tls"), allow(unused_variables))]
    pub(crate) fn new(ensemble: &Ensemble, endpoint: Endpoint) -> Self {
        Self {
            endpoint,
            #[cfg(feature = "tls")]
            tls_settings: ensemble.tls_settings.clone(),
        }
    }

    pub(crate) async fn send_command(&self, command: &str) -> Result<String, BackendError> {
        let socket = TcpStream::connect(self.endpoint.address()).await.map_err(no_response_error)?;

        #[cfg(feature = "tls")]
        if let Some(tls_settings) = &self.tls_settings {
            let stream = tls_settings.connect(WHAT, &self.endpoint, socket).await?;
            return exchange(stream, command).await.map_err(|error| {
                let refused = tls_settings.handshake_error(WHAT, &self.endpoint, &error);
                if refused.kind() == BackendErrorKind::Unavailable {
                    no_response_error(error)
                } else {
                    refused
                }
            });
        }

        match exchange(socket, command).await {
            // The server may close the connection before reading the command.
            Err(error)
                if matches!(error.kind(), io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset) =>
            {
                Ok(String::new())
            }
            response => response.map_err(no_response_error),
        }
    }
}

pub(crate) fn no_response_error(why: impl fmt::Display) -> BackendError {
    BackendError::new(BackendErrorKind::Unavailable, format!("the server did not respond: {why}"))
}

async fn exchange(mut stream: impl AsyncRead + AsyncWrite + Unpin, command: &str) -> io::Result<String> {
    stream.write_all(command.as_bytes()).await?;
    stream.flush().await?;

    let mut response = Vec::new();
    stream.take(MAX_RESPONSE_BYTES).read_to_end(&mut response).await?;
    Ok(String::from_utf8_lossy(&response).into_owned())
}
