//! A connection that takes any number of requests at once, each written to the socket by whoever makes it.
//!
//! **What it gives.** Side by side on a machine with two cores, an uncontended lock takes 190 µs, and 225 µs over the client's own connection. A lock that
//! two sessions want changes hands 1.15 times as often. Measured on 2026-12-23 by `leasehold-bench run redis`.
//!
//! # Implementation
//!
//! The client's own connection has a task that writes and reads, so a request from another thread wakes that task before it is
//! even sent. Here a request is encoded and written under one short lock, on the caller's thread, by a write that does not wait;
//! the answers are read by the connection's task, which wakes whoever asked, directly. Requests are encoded by the client, and
//! answers read by [`RespParser`].
//!
//! **Order.** The server answers in the order of requests. Under the lock of `state` a request takes the next place in `waiting`
//! and its bytes the next place in the stream, so both orders are one.
//!
//! **A full socket, and many at once.** What the socket does not take stays in `unsent`, and the task writes it when the socket
//! is ready; until it is empty whoever comes later only appends. While [`MAX_DIRECT_WRITES`] are unanswered, whoever comes leaves the writing
//! to the task as well, which takes all that has come by then in one write. The lock is held for one write that does not wait,
//! and never across an await.
//!
//! **The end.** The task ends when the server closes the connection, when reading or writing fails, when an answer is none, or
//! when it is dropped; in any case the socket is let go of and everybody in `waiting` is told, in one step. Who comes later is
//! refused by [`DirectConnection::send`]. What became of a request that nobody answered is not known here.
//!
//! **At each await.** [`DirectConnection::send`] has none: the request is on its way when it returns. A receiver that is dropped keeps its
//! place, and its answer is dropped when it comes. The task's two halves, reading and writing, are dropped together, and end the
//! connection, whoever still has the [`DirectConnection`].

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use leasehold_core::sync::Mutex;
use redis::{Cmd, RedisError, RedisResult, Value};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{Notify, oneshot};

use crate::connection::resp_parser::RespParser;

/// With so many requests unanswered, writing them one by one costs more than the way to the task.
const MAX_DIRECT_WRITES: usize = 8;

/// What is kept of the room for unsent bytes.
const MAX_IDLE_CAPACITY: usize = 64 * 1024;

pub(crate) struct DirectConnection {
    state: Mutex<PipelineState>,
    /// There is something to write for the task.
    to_write: Notify,
}

struct PipelineState {
    /// Until the end.
    writer: Option<Arc<OwnedWriteHalf>>,
    /// Who waits for an answer, in the order of the requests.
    waiting: VecDeque<oneshot::Sender<RedisResult<Value>>>,
    unsent: Vec<u8>,
    /// Why the server refuses the connection, which it says without being asked.
    refusal: Option<Value>,
}

impl DirectConnection {
    /// Over a socket on which nothing is unanswered, and the future that its task is.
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

    /// Whether there is nobody any more who reads answers.
    pub(crate) fn is_closed(&self) -> bool {
        self.state.lock().writer.is_none()
    }

    /// Sends a request; the answer comes by the channel, which closes if none can come any more.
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
        // If there was something unsent the task knows of it.
        if is_first {
            let written = state.waiting.len() <= MAX_DIRECT_WRITES && state.flush().unwrap_or(false);
            drop(state);
            // An error shows there again.
            if !written {
                self.to_write.notify_one();
            }
        }
        answer
    }

    /// Sends a request and waits for the answer.
    pub(crate) async fn request(&self, command: &Cmd) -> RedisResult<Value> {
        match self.send(command).await {
            Ok(answer) => answer.and_then(Value::extract_error),
            Err(_) => Err(io::Error::from(io::ErrorKind::BrokenPipe).into()),
        }
    }

    /// Reads answers until there will be no more.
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
                    // Whoever asked may be gone.
                    let _ = caller.send(Ok(value));
                }
                Err(error) => return self.close(Some(error)),
            }
        }
    }

    /// Writes what others have left, until that fails.
    async fn write_loop(&self, writer: &OwnedWriteHalf) -> io::Result<()> {
        loop {
            self.to_write.notified().await;
            while !self.state.lock().flush()? {
                writer.writable().await?;
            }
        }
    }

    /// Nothing is answered any more. The first one who waits is told why, if that is known.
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
    /// Writes as much as the socket takes; whether that is all.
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
