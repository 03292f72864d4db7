//! Traits for a replica and the source that feeds it.

use futures_util::Stream;

use crate::contract::backend_error::BackendError;

/// Provides the watch and the snapshots that keep a queue or register replica up to date.
///
/// # Contract
///
/// 1. After a [`WatchEvent::Resync`], the stream reports every change in order until it yields
///    another `Resync` or ends. Whenever the stream misses changes, it must yield a `Resync`
///    afterwards. If the watch itself is lost, for example because the connection broke, the stream
///    yields [`Interrupted`](WatchEvent::Interrupted) instead.
/// 2. If a snapshot is requested after a `Resync` is received, it contains all changes made before
///    that `Resync`. It may contain later changes too: the replica skips events up to the
///    snapshot's revision.
/// 3. Revisions and versions come from a single sequence that increases with every change to the
///    queue or register. Unless the service has lost data, a snapshot's revision is at least as
///    high as any revision seen before.
/// 4. Data that is not in the backend's format is left out of snapshots and change events.
/// 5. The stream may omit changes while [`needs_polling`](ReplicaSource::needs_polling) returns
///    `true`.
pub trait ReplicaSource: Send + Sync + 'static {
    /// The replica type: [`QueueReplica`](super::QueueReplica) or
    /// [`RegisterReplica`](super::RegisterReplica).
    type Replica: Replica;

    /// Opens a watch, which stays open until the stream is dropped.
    ///
    /// The stream doesn't end until the session ends or the stream has yielded a final
    /// `Interrupted` or `Denied` event.
    fn watch(&self) -> impl Stream<Item = WatchEvent<Change<Self>>> + Send;

    /// Loads a snapshot from the service.
    ///
    /// # Errors
    /// This method may fail with any error that a read can return. After a transient error, the
    /// load is retried. A permanent error is reported to all waiters.
    ///
    /// # Cancel safety
    /// The future may be dropped at any `.await` point once the replica is no longer needed.
    fn load(&self) -> impl Future<Output = Result<Snapshot<Self>, BackendError>> + Send;

    /// Returns `true` if the watch omits changes, which means that the replica has to poll.
    ///
    /// When polling, a [`ReplicaTask`](super::ReplicaTask) loads a snapshot every 1 to 100 ms while
    /// a caller is waiting, and twice a second if only holders and observers are using the replica.
    /// These intervals grow if a session polls many paths.
    ///
    /// The return value must not change except when the watch yields a `Resync` or ends.
    fn needs_polling(&self) -> bool {
        false
    }

    /// Returns the number of entries ahead of this session's first entry as of the last load, or 0
    /// if unknown. A polling replica uses this to estimate how long it will have to wait.
    fn entries_ahead(&self) -> usize {
        0
    }
}

/// The type of change that a source reports.
pub type Change<S> = <<S as ReplicaSource>::Replica as Replica>::Change;

/// The type of snapshot that a source provides.
pub type Snapshot<S> = <<S as ReplicaSource>::Replica as Replica>::Snapshot;

/// An event from a watch.
#[derive(Debug)]
pub enum WatchEvent<T> {
    /// The watch is open and reports all later changes. Earlier changes may have been missed.
    Resync,
    /// The watched data changed.
    Changed(T),
    /// The watch was lost and no more events will follow. The caller opens a new watch as soon as
    /// the [`WatchPacer`](super::WatchPacer) allows.
    Interrupted,
    /// The service rejected the watch, and no more events will follow.
    Denied(BackendError),
}

impl<T> WatchEvent<T> {
    /// Applies a function to the payload of a `Changed` event, leaving other events untouched.
    pub fn map<U>(self, read: impl FnOnce(T) -> U) -> WatchEvent<U> {
        match self {
            Self::Resync => WatchEvent::Resync,
            Self::Changed(changed) => WatchEvent::Changed(read(changed)),
            Self::Interrupted => WatchEvent::Interrupted,
            Self::Denied(error) => WatchEvent::Denied(error),
        }
    }
}

/// A local copy of a queue or register.
///
/// A [`ReplicaTask`](super::ReplicaTask) calls these methods one at a time. It starts with `reset`
/// and `load`, followed by any number of `apply` and `load` calls. It calls `fail` after a
/// permanent error or when the session ends. If the task restarts, it begins again with `reset`.
pub trait Replica: Default + Send + Sync + 'static {
    /// The complete state at a revision.
    type Snapshot: Send;
    /// The changes in a watch event.
    type Change: Send;

    /// Clears the replica before a watch is opened.
    fn reset(&self);

    /// Returns the newest revision that this session has learned of other than through the watch.
    /// This method is called before a snapshot is requested.
    fn known_revision(&self) -> u64;

    /// Applies a snapshot. `known` is the value that [`Replica::known_revision`] returned before
    /// the snapshot was requested.
    fn load(&self, known: u64, snapshot: Self::Snapshot);

    /// Applies a change, which may be older than the snapshot.
    fn apply(&self, change: Self::Change);

    /// Waits until the replica detects that it has missed a change and needs another `load`.
    fn wait_incomplete(&self) -> impl Future<Output = ()> + Send {
        std::future::pending()
    }

    /// Reports `error` to all waiters, because the replica is no longer being updated.
    fn fail(&self, error: &BackendError);
}
