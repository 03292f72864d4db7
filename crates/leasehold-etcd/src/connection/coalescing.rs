//! Sends a request's headers and body in one packet.
//!
//! hyper only hands over a request's body after the HTTP/2 connection has written its headers. On a
//! plain socket, each request therefore costs two system calls and wakes the server twice.
//!
//! # Implementation
//!
//! A small write returns `Pending` and wakes its own task, which lets the other runnable tasks go
//! first. The connection keeps its frames meanwhile and adds theirs. It doesn't yield again until
//! the socket has accepted a write, so a full socket doesn't make it spin.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// A write of this size is worth a packet of its own.
const LARGE_WRITE: usize = 1024;

/// A socket that yields once before each small write.
pub(super) struct Coalescing<S> {
    socket: S,
    has_yielded: bool,
}

impl<S: Unpin> Coalescing<S> {
    pub(super) fn new(socket: S) -> Self {
        Self { socket, has_yielded: false }
    }

    /// Calls `write`, unless this write of `len` bytes should yield first.
    fn poll_write_with(
        &mut self,
        context: &mut Context<'_>,
        len: usize,
        write: impl FnOnce(Pin<&mut S>, &mut Context<'_>) -> Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        if !self.has_yielded && len < LARGE_WRITE {
            self.has_yielded = true;
            context.waker().wake_by_ref();
            return Poll::Pending;
        }

        let written = ready!(write(Pin::new(&mut self.socket), context));
        self.has_yielded = false;
        Poll::Ready(written)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Coalescing<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Coalescing<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_with(context, bytes.len(), |socket, context| socket.poll_write(context, bytes))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let len = slices.iter().map(|slice| slice.len()).sum();
        self.poll_write_with(context, len, |socket, context| socket.poll_write_vectored(context, slices))
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;

    fn is_written(socket: &mut Coalescing<Vec<u8>>, len: usize) -> bool {
        Pin::new(socket).poll_write(&mut Context::from_waker(Waker::noop()), &vec![0; len]).is_ready()
    }

    #[test]
    fn only_a_small_write_yields_and_only_once() {
        let mut socket = Coalescing::new(Vec::new());

        let writes = [10, 20, 30, 30, LARGE_WRITE].map(|len| is_written(&mut socket, len));

        assert_eq!(writes, [false, true, false, true, true]);
        assert_eq!(socket.socket.len(), 20 + 30 + LARGE_WRITE);
    }
}
