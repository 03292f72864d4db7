//! Sends a queue's creations and deletions, either on their own or in a
//! [batch](super::write_batch).
//!
//! # Implementation
//!
//! 1. A queue whose last listing had several entries is not batched, so that a handoff doesn't wait
//!    for other locks. Neither is a queue whose entries we can't count, such as another client's.
//! 2. A write that isn't batched still waits for its turn, and so does an operation that starts
//!    with a read. Otherwise, a `try_lock` could overtake the release before it and find the lock
//!    busy.
//! 3. The connection may have broken during the wait, so a request waits for a connection again.
//! 4. Nothing here has a timeout. Every caller runs in [`Request::run`], which also reports the end
//!    of the session. Its timeout covers the whole wait for a batch, and then starts again.

use std::future::pending;
use std::sync::Arc;

use leasehold_core::backend::BackendError;
use leasehold_core::backend::batcher::{Call, Dispatch};
use zookeeper_client::{Error, MultiWriteError};

use super::created_entry::{CreatedEntry, CreationError};
use super::reader::QueueReader;
use super::write_batch::{Creation, Write, WriteBatcher, WriteSender};
use crate::client::transaction::commit;
use crate::client::wait_connected;
use crate::connection::{Connection, Request, cleanup};
use crate::layout::NodeName;

/// The writes of one operation. See [`Call`] for how long it may be kept.
pub(super) struct QueueWriter<'a> {
    connection: &'a Connection,
    reader: &'a QueueReader,
    pub(super) request: &'a Request<'a>,
    call: Call<'a, WriteSender>,
}

impl<'a> QueueWriter<'a> {
    pub(super) fn new(
        connection: &'a Connection,
        batcher: &'a Arc<WriteBatcher>,
        reader: &'a QueueReader,
        request: &'a Request<'a>,
    ) -> Self {
        Self { connection, reader, request, call: batcher.call(&reader.directory().path) }
    }

    /// Creates an entry in a native directory and counts the children in the same transaction. If
    /// the directory is expected to be missing, the transaction first creates it. A batch may
    /// correct that expectation.
    ///
    /// # Errors
    /// The outer error means that the attempt was withdrawn or the session is unusable. The inner
    /// one is `NoNode` if the first node's parent is missing, `NodeExists` if the directory to be
    /// created already exists, or `CountDenied` if the session lacks write permission on the
    /// directory.
    pub(super) async fn create_and_count(
        &mut self,
        creation: Creation,
    ) -> Result<Result<CreatedEntry, CreationError>, BackendError> {
        let Self { connection, request, .. } = *self;
        let Creation { attempt, expected, .. } = creation;
        // From here on, another task may send the request.
        connection.attempts.send_create(attempt, || request.set_indeterminate(true))?;

        let dispatch = self.submit(Write::Create(creation)).await;
        let write = match dispatch {
            Dispatch::Alone(write) => write,
            Dispatch::Answered(Ok(results)) => return Ok(CreatedEntry::counted(&results)),
            Dispatch::Answered(Err(error)) => return Ok(Err(CreationError::Other(error))),
            Dispatch::Unanswered => pending().await,
        };

        let create = || async {
            let send = || commit(request.client(), |writer| write.add_to(writer, connection));
            let committed = connection.attempts.send_create(attempt, send)?;
            Ok::<_, BackendError>(request.reply(committed).await)
        };
        let reply = self.send(create).await?;

        let index_of_count = write.operations(expected) - 1;
        Ok(match reply {
            Ok(results) => CreatedEntry::counted(&results),
            Err(MultiWriteError::OperationFailed { index, source: Error::NoAuth })
                if index == index_of_count =>
            {
                Err(CreationError::CountDenied)
            }
            Err(error) => Err(CreationError::Other(error.into())),
        })
    }

    /// Deletes a node. Returns `true` if the node existed.
    pub(super) async fn delete(&mut self, name: &NodeName) -> Result<bool, Error> {
        let Self { reader, request, .. } = *self;

        let dispatch = self.submit(Write::Delete { path: reader.path_of(name) }).await;
        match dispatch {
            Dispatch::Alone(_) => {
                self.send(|| cleanup::delete(request.client(), reader.directory(), name)).await
            }
            Dispatch::Answered(reply) => reply.map(|_| true),
            Dispatch::Unanswered => pending().await,
        }
    }

    /// Runs requests that aren't batched, sending the first of them in the operation's turn.
    pub(super) async fn send<F: Future>(&mut self, start: impl FnOnce() -> F) -> F::Output {
        let client = self.request.client();
        let send_when_connected = || async {
            // If the client has stopped, the request fails too.
            let _ = wait_connected(client).await;
            start().await
        };
        self.call.send(send_when_connected).await
    }

    /// Lets later calls go ahead. A release shouldn't have to wait for this operation's listings.
    pub(super) fn end_turn(&mut self) {
        self.call.end_turn();
    }

    async fn submit(&mut self, write: Write) -> Dispatch<WriteSender> {
        let is_contended = self.reader.last_listing().is_some_and(|listing| listing.contenders.len() > 1);
        if is_contended || !self.reader.can_count() {
            return Dispatch::Alone(write);
        }

        let dispatch = self.call.submit(write).await;
        if self.call.has_waited() {
            self.request.restart_timeout();
        }
        dispatch
    }
}
