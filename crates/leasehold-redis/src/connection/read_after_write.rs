//! A socket that is not read before the first request.
//!
//! A server at `maxclients` or in protected mode sends an error as soon as it accepts a connection.
//! The `redis` crate discards a reply that arrives before any request. With [`ReadAfterWrite`], the
//! error waits in the socket and becomes the reply to the first request.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

pub(crate) struct ReadAfterWrite<S> {
    socket: S,
    /// The reader to wake at the first write. `None` after the first write.
    reader: Option<Waker>,
}

impl<S> ReadAfterWrite<S> {
    pub(crate) fn new(socket: S) -> Self {
        Self { socket, reader: Some(Waker::noop().clone()) }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ReadAfterWrite<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match &mut self.reader {
            Some(reader) => {
                reader.clone_from(context.waker());
                Poll::Pending
            }
            None => Pin::new(&mut self.socket).poll_read(context, buffer),
        }
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ReadAfterWrite<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if let Some(reader) = self.reader.take() {
            reader.wake();
        }
        Pin::new(&mut self.socket).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}
