//! A multiplexed connection where each caller writes its request to the socket itself.
//!
//! **Benefit.** On two cores, an uncontended lock takes 190 µs, against 225 µs over the `redis`
//! crate's connection. Two contending sessions hand a lock over 1.15 times as often. Measured side
//! by side on 2026-12-23 with `leasehold-bench run redis`.
//!
//! # Implementation
//!
//! The `redis` crate writes from a task, so a request from another thread must wake the task first.
//! Here the caller encodes the request with the `redis` crate and does a non-blocking write. The
//! connection's task reads replies with [`RespParser`] and wakes each caller directly.
//!
//! 1. **Order.** The server replies in request order. A request is appended to `waiting` and to the
//!    byte stream under the `state` lock, so both orders match.
//! 2. **Full socket.** Unwritten bytes stay in `unsent` until the task can write them. Later
//!    callers only append until `unsent` is empty.
//! 3. **Batching.** With [`MAX_DIRECT_WRITES`] requests pending, callers also leave the writing to
//!    the task, which combines their requests in a single write.
//! 4. **Locking.** The lock covers only non-blocking writes, never an await.
//! 5. **Closing.** The task ends when the server disconnects, I/O fails, a reply is invalid, or the
//!    task is dropped. A single step then releases the socket and fails all requests in `waiting`;
//!    their outcome is unknown. [`DirectConnection::send`] refuses later requests.
//! 6. **Cancellation.** [`DirectConnection::send`] has no await. A dropped receiver keeps its
//!    position, and its reply is discarded. The task's read and write loops are dropped together,
//!    which closes the connection even if the [`DirectConnection`] still exists.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use leasehold_core::sync::Mutex;
use redis::{Cmd, RedisError, RedisResult, Value};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{Notify, oneshot};

use crate::connection::resp_parser::RespParser;

/// With this many requests pending, separate writes cost more than waking the task.
const MAX_DIRECT_WRITES: usize = 8;

/// Capacity in bytes that an empty `unsent` buffer keeps.
const MAX_IDLE_CAPACITY: usize = 64 * 1024;

pub(crate) struct DirectConnection {
    state: Mutex<PipelineState>,
    /// Wakes the task to write `unsent`.
    to_write: Notify,
}

struct PipelineState {
    /// `None` once closed.
    writer: Option<Arc<OwnedWriteHalf>>,
    /// Callers waiting for a reply, in request order.
    waiting: VecDeque<oneshot::Sender<RedisResult<Value>>>,
    unsent: Vec<u8>,
    /// The unsolicited error with which the server refused the connection.
    refusal: Option<Value>,
}

impl DirectConnection {
    /// Wraps a socket without pending requests. The caller must spawn the returned future.
    pub(crate) fn new(socket: TcpStream) -> (Arc<Self>, impl Future<Output = ()> + Send + use<>) {
        let (reader, writer) = socket.into_split();
        let writer = Arc::new(writer);
        let state = PipelineState {
            writer: Some(writer.clone()),
            waiting: VecDeque::new(),
            unsent: Vec::new(),
            refusal: None,
        };
        let direct = Arc::new(Self { state: Mutex::new(state), to_write: Notify::new() });
        let closing = CloseOnDrop(direct.clone());
        (direct, async move {
            let direct = &closing.0;
            tokio::select! {
                () = direct.read_loop(reader) => {}
                _ = direct.write_loop(&writer) => {}
            }
        })
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.state.lock().writer.is_none()
    }

    /// Sends a request. The returned channel yields the reply, or closes with the connection.
    pub(crate) fn send(&self, command: &Cmd) -> oneshot::Receiver<RedisResult<Value>> {
        let (sender, answer) = oneshot::channel();
        let mut state = self.state.lock();
        if state.writer.is_none() {
            if let Some(refusal) = state.refusal.take() {
                let _ = sender.send(Ok(refusal));
            }
            return answer;
        }
        let is_first = state.unsent.is_empty();
        command.write_packed_command(&mut state.unsent);
        state.waiting.push_back(sender);
        // If `unsent` was not empty, the task is already notified.
        if is_first {
            let written = state.waiting.len() <= MAX_DIRECT_WRITES && state.flush().unwrap_or(false);
            drop(state);
            // A write error recurs in the task.
            if !written {
                self.to_write.notify_one();
            }
        }
        answer
    }

    /// Sends a request and waits for the reply.
    pub(crate) async fn request(&self, command: &Cmd) -> RedisResult<Value> {
        match self.send(command).await {
            Ok(answer) => answer.and_then(Value::extract_error),
            Err(_) => Err(io::Error::from(io::ErrorKind::BrokenPipe).into()),
        }
    }

    /// Dispatches replies until the connection ends.
    async fn read_loop(&self, mut reader: OwnedReadHalf) {
        let mut parser = RespParser::default();
        loop {
            match parser.next(&mut reader).await {
                Ok(value) => {
                    let mut state = self.state.lock();
                    let Some(caller) = state.waiting.pop_front() else {
                        state.refusal = Some(value).filter(|value| matches!(value, Value::ServerError(_)));
                        return;
                    };
                    drop(state);
                    // The caller may have been cancelled.
                    let _ = caller.send(Ok(value));
                }
                Err(error) => return self.close(Some(error)),
            }
        }
    }

    /// Writes the bytes that callers left in `unsent`, until a write fails.
    async fn write_loop(&self, writer: &OwnedWriteHalf) -> io::Result<()> {
        loop {
            self.to_write.notified().await;
            while !self.state.lock().flush()? {
                writer.writable().await?;
            }
        }
    }

    /// Fails all pending requests. The oldest request gets `error`, if given.
    fn close(&self, error: Option<RedisError>) {
        let waiting = {
            let mut state = self.state.lock();
            state.writer = None;
            std::mem::take(&mut state.waiting)
        };
        let mut waiting = waiting.into_iter();
        if let (Some(error), Some(first)) = (error, waiting.next()) {
            let _ = first.send(Err(error));
        }
    }
}

impl PipelineState {
    /// Writes until the socket is full. Returns `true` if everything was written.
    fn flush(&mut self) -> io::Result<bool> {
        let Some(writer) = &self.writer else { return Err(io::ErrorKind::BrokenPipe.into()) };
        let mut sent = 0;
        let failure = loop {
            if sent == self.unsent.len() {
                break None;
            }
            match writer.try_write(&self.unsent[sent..]) {
                Ok(written) => sent += written,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break None,
                Err(error) => break Some(error),
            }
        };
        self.unsent.drain(..sent);
        if self.unsent.is_empty() {
            self.unsent.shrink_to(MAX_IDLE_CAPACITY);
        }
        failure.map_or(Ok(self.unsent.is_empty()), Err)
    }
}

/// Closes the connection with its task.
struct CloseOnDrop(Arc<DirectConnection>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        self.0.close(None);
    }
}

#[cfg(test)]
#[path = "direct_tests.rs"]
mod tests;
