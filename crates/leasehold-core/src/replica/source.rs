//! The two sides of a replica task: the service's side, and the local copy.

use std::future::Future;

use futures_util::Stream;

use crate::contract::backend_error::BackendError;

/// The service's side of one replica: where the queue or the register is, and how to hear of it.
///
/// # Contract
///
/// 1. Every change after [`WatchEvent::Resync`] is told, in order, until the next `Resync` or the end of the stream. After
///    a gap, say because a connection broke, there is a `Resync` again.
/// 2. A snapshot that is asked for after a `Resync` was read holds everything that happened before that `Resync`. It may hold some of what is told
///    after it, too: changes up to the snapshot's revision are passed over.
/// 3. Revisions and versions are numbers of one sequence, which rises with every change of the queue or register. A snapshot
///    shows an earlier one than was known only if the service has forgotten what it knew.
/// 4. Data that is not of the backend's making is left out, of snapshots and of changes.
pub trait ReplicaSource: Send + Sync + 'static {
    /// What is kept of it: a [`QueueReplica`](super::QueueReplica) or a [`RegisterReplica`](super::RegisterReplica).
    type Replica: Replica;

    /// Opens a watch. Dropping the stream closes it; the stream ends only when the session is over.
    fn watch(&self) -> impl Stream<Item = WatchEvent<Change<Self>>> + Send;

    /// Asks the service what is there now.
    ///
    /// # Errors
    /// Those of any read. It is asked again after a transient one; any other is told to all who wait.
    ///
    /// # Cancel safety
    /// It is dropped at any await when the copy is not needed any longer.
    fn load(&self) -> impl Future<Output = Result<Snapshot<Self>, BackendError>> + Send;
}

/// What a source's stream tells the changes in.
pub type Change<S> = <<S as ReplicaSource>::Replica as Replica>::Change;

/// What a source loads.
pub type Snapshot<S> = <<S as ReplicaSource>::Replica as Replica>::Snapshot;

/// What a watch tells.
#[derive(Debug)]
pub enum WatchEvent<T> {
    /// It is open: everything after this moment will be told. What was told before may have a gap behind it.
    Resync,
    /// Something changed.
    Changed(T),
    /// The service refuses it. Nothing follows.
    Denied(BackendError),
}

impl<T> WatchEvent<T> {
    /// The same event with its changes read.
    pub fn map<U>(self, read: impl FnOnce(T) -> U) -> WatchEvent<U> {
        match self {
            Self::Resync => WatchEvent::Resync,
            Self::Changed(changed) => WatchEvent::Changed(read(changed)),
            Self::Denied(error) => WatchEvent::Denied(error),
        }
    }
}

/// A copy that can be waited for. A [`ReplicaTask`](super::ReplicaTask) calls these methods, in the order `reset`, `load`, (`apply` | `load`)…,
/// `fail`, `reset`…, and none of them at the same time as another.
pub trait Replica: Default + Send + Sync + 'static {
    /// The whole of it at one time.
    type Snapshot: Send;
    /// One event's worth of changes.
    type Change: Send;

    /// A watch is about to be opened; there is nothing yet.
    fn reset(&self);

    /// The newest revision that this session knows of by other means. It is looked at before a snapshot is asked for.
    fn known_revision(&self) -> u64;

    /// Takes over a snapshot that was asked for when [`Replica::known_revision`] was `known`.
    fn load(&self, known: u64, snapshot: Self::Snapshot);

    /// Takes over a change, which may be older than what was loaded.
    fn apply(&self, change: Self::Change);

    /// Nothing is kept up to date any more, and waiting is in vain.
    fn fail(&self, error: &BackendError);
}
