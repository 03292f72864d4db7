//! Creates or deletes the entries of many queues in one transaction.
//!
//! # Implementation
//!
//! 1. The core's [`Batcher`] forms the batches, each with at most one write per queue, because the
//!    zxid that they share is an entry's order. Its task owns a batch until the client answers or
//!    fails the transaction, or the session ends.
//! 2. **One write can fail a whole transaction.** Deletions, creations whose directory is uncertain
//!    and all other creations therefore have separate batches.
//! 3. A batch of uncertain creations first reads their directories, and then also creates those
//!    that are missing. The read may be stale, but that only makes the transaction fail.
//! 4. A non-blocking attempt that expects no directory hasn't listed its queue. If the directory
//!    does exist, the batch hands the attempt back, so that it never writes to a busy queue.
//! 5. **A rejected transaction has no effect**, so each caller then sends its own request and gets
//!    its own error. After any other failure, the writes may have been applied. Resending a
//!    creation would then add a second entry, so the callers get the error instead.
//! 6. **A creation either precedes its caller's later requests, or is never sent.** Its status is
//!    `Unknown` from before it waits, and the batch checks it and passes it to the client under the
//!    mutex of the [attempt table](crate::connection::attempts). A caller that cancels, withdraws
//!    the attempt or ends the session takes that mutex before it sends anything else.

use std::sync::Arc;

use bytes::Bytes;
use leasehold_core::backend::batcher::{BatchSender, Batched, Batcher};
use leasehold_core::backend::{AttemptId, BackendError};
use zookeeper_client::{CreateMode, Error, MultiWriteResult, MultiWriter};

use crate::client::transaction::{commit, incomplete_response_error};
use crate::connection::{Connection, Request};
use crate::directories::predictor::{Confidence, DirectoryState};
use crate::error;
use crate::layout::Layout;

/// An upper bound on what an operation takes apart from its path, value and ACL.
const OPERATION_BYTES: usize = 32;

/// The permissions of an ACL entry, and the lengths of its scheme and ID.
const ACL_ENTRY_BYTES: usize = 12;

pub(crate) type WriteBatcher = Batcher<WriteSender>;

/// A write to a queue.
pub(crate) enum Write {
    Create(Creation),
    Delete { path: String },
}

/// The creation of an entry in a native directory.
pub(crate) struct Creation {
    pub(super) attempt: AttemptId,
    pub(super) directory: Arc<str>,
    /// The path of the entry's node, without the sequence.
    pub(super) prefix: String,
    pub(super) value: Bytes,
    pub(super) only_if_free: bool,
    pub(super) expected: DirectoryState,
    pub(super) confidence: Confidence,
}

impl Write {
    /// Adds the write to a transaction, just as its caller asked for it.
    pub(super) fn add_to(&self, writer: &mut MultiWriter<'_>, connection: &Connection) -> Result<(), Error> {
        self.add_for(self.expected(), writer, connection)
    }

    /// Adds the write to a transaction. A creation includes the directory if that is missing, and
    /// ends by rewriting the directory's empty data, which returns the zxid and the entry count.
    fn add_for(
        &self,
        state: DirectoryState,
        writer: &mut MultiWriter<'_>,
        connection: &Connection,
    ) -> Result<(), Error> {
        match self {
            Self::Create(Creation { directory, prefix, value, .. }) => {
                if state == DirectoryState::Missing {
                    let options = connection.create_options(Layout::Native.directory_mode());
                    writer.add_create(directory, &[], &options)?;
                }
                writer.add_create(
                    prefix,
                    value,
                    &connection.create_options(CreateMode::EphemeralSequential),
                )?;
                writer.add_set_data(directory, &[], None)
            }
            Self::Delete { path } => writer.add_delete(path, None),
        }
    }

    /// Returns the number of operations that [`Self::add_for`] adds.
    pub(super) fn operations(&self, state: DirectoryState) -> usize {
        match (self, state) {
            (Self::Delete { .. }, _) => 1,
            (Self::Create(_), DirectoryState::Existing) => 2,
            (Self::Create(_), DirectoryState::Missing) => 3,
        }
    }

    fn expected(&self) -> DirectoryState {
        match self {
            Self::Create(creation) => creation.expected,
            Self::Delete { .. } => DirectoryState::Existing,
        }
    }

    /// Returns the write's directory if we aren't sure whether it exists.
    fn uncertain_directory(&self) -> Option<&str> {
        match self {
            Self::Create(Creation { directory, confidence: Confidence::Low, .. }) => Some(directory),
            _ => None,
        }
    }
}

/// A write in a batch, and the state that the transaction will assume for its directory.
struct PlannedWrite {
    batched: Batched<WriteSender>,
    state: DirectoryState,
}

impl PlannedWrite {
    fn operations(&self) -> usize {
        self.batched.request().operations(self.state)
    }

    /// Returns `true` if the write may still be sent. See steps 4 and 6.
    fn is_sendable(&self, may_create: impl Fn(AttemptId) -> bool) -> bool {
        let Write::Create(creation) = self.batched.request() else { return true };
        let needs_listing = creation.only_if_free
            && creation.expected == DirectoryState::Missing
            && self.state == DirectoryState::Existing;

        !needs_listing && !self.batched.is_cancelled() && may_create(creation.attempt)
    }
}

pub(crate) struct WriteSender {
    connection: Arc<Connection>,
    /// The size of the ACL that each new node carries.
    acl_bytes: usize,
}

impl WriteSender {
    pub(crate) fn new(connection: Arc<Connection>) -> Self {
        let acl = connection.acl.for_nodes();
        let acl_bytes =
            acl.iter().map(|entry| ACL_ENTRY_BYTES + entry.scheme().len() + entry.id().len()).sum();
        Self { connection, acl_bytes }
    }

    /// Sends the writes in one transaction, and passes the outcome on to their callers.
    async fn commit_batch(&self, request: &Request<'_>, mut writes: Vec<PlannedWrite>) {
        let connection = &*self.connection;
        let (left_out, committed) = connection.attempts.send_creates(|may_create| {
            let left_out: Vec<_> = writes.extract_if(.., |write| !write.is_sendable(may_create)).collect();
            let committed = commit(request.client(), |writer| {
                writes
                    .iter()
                    .try_for_each(|write| write.batched.request().add_for(write.state, writer, connection))
            });
            (left_out, committed)
        });
        hand_back(left_out);

        // The callers notice the end of the session themselves.
        let Some(outcome) = connection.closing.run_until_cancelled(committed).await else { return };

        let operations: usize = writes.iter().map(PlannedWrite::operations).sum();
        match outcome.map_err(Error::from) {
            Ok(results) if results.len() == operations => answer(writes, results),
            Ok(_) => fail(writes, &incomplete_response_error()),
            Err(error) if error::is_definite(&error) => hand_back(writes),
            Err(error) => fail(writes, &error),
        }
    }
}

impl BatchSender for WriteSender {
    type Request = Write;
    /// The results of the write's operations, or an error that leaves its outcome unknown.
    type Reply = Result<Vec<MultiWriteResult>, Error>;

    /// A server closes the connection if a request exceeds `jute.maxbuffer`, and doesn't tell its
    /// clients the limit. The default is 1 MiB, so this leaves room for a much lower setting.
    const MAX_BATCH_BYTES: usize = 16 * 1024;

    fn bytes(&self, write: &Write) -> usize {
        let operation = |path: &str| OPERATION_BYTES + self.connection.root.len() + path.len();
        match write {
            Write::Create(Creation { directory, prefix, value, .. }) => {
                // The transaction may have to create the directory too.
                let new_directory = operation(directory) + self.acl_bytes;
                let entry = operation(prefix) + value.len() + self.acl_bytes;
                new_directory + entry + operation(directory)
            }
            Write::Delete { path } => operation(path),
        }
    }

    fn can_share(first: &Write, next: &Write) -> bool {
        match (first, next) {
            (Write::Create(first), Write::Create(next)) => first.confidence == next.confidence,
            (Write::Delete { .. }, Write::Delete { .. }) => true,
            _ => false,
        }
    }

    async fn send(&self, batch: Vec<Batched<Self>>) {
        let plan = |batched: Batched<Self>| PlannedWrite { state: batched.request().expected(), batched };
        let mut writes: Vec<_> = batch.into_iter().map(plan).collect();
        let Ok(request) = self.connection.request("checking directories") else {
            hand_back(writes);
            return;
        };

        // This also waits for a connection, even if there is nothing to read.
        let checked = request.run(check_directories(&request, &mut writes)).await;
        match checked {
            Ok(()) => self.commit_batch(&request, writes).await,
            Err(_) => hand_back(writes),
        }
    }
}

/// Reads the directories that are uncertain, and records whether they exist.
async fn check_directories(request: &Request<'_>, writes: &mut [PlannedWrite]) -> Result<(), BackendError> {
    let mut paths = Vec::new();
    let mut states = Vec::new();
    for PlannedWrite { batched, state } in writes {
        if let Some(path) = batched.request().uncertain_directory() {
            paths.push(path);
            states.push(state);
        }
    }

    let stats = request.read_stats(&paths).await?;
    for (state, stat) in states.into_iter().zip(stats) {
        *state = match stat {
            Err(Error::NoNode) => DirectoryState::Missing,
            _ => DirectoryState::Existing,
        };
    }
    Ok(())
}

/// Gives each write the results of its own operations.
fn answer(writes: Vec<PlannedWrite>, results: Vec<MultiWriteResult>) {
    let mut results = results.into_iter();
    for write in writes {
        let own = results.by_ref().take(write.operations()).collect();
        write.batched.answer(Ok(own));
    }
}

fn fail(writes: Vec<PlannedWrite>, error: &Error) {
    for write in writes {
        write.batched.answer(Err(error.clone()));
    }
}

fn hand_back(writes: Vec<PlannedWrite>) {
    for write in writes {
        write.batched.hand_back();
    }
}
