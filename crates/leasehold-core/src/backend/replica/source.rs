//! The traits for a replica and for its source at the service.

use futures_util::Stream;

use crate::contract::backend_error::BackendError;

/// The backend's access to a queue or register: a watch and a snapshot.
///
/// # Contract
///
/// 1. After a [`WatchEvent::Resync`], the stream reports every change in order, until the next
///    `Resync` or its end. Every gap is followed by a `Resync`, or by an
///    [`Interrupted`](WatchEvent::Interrupted) if the watch is lost, as with a broken connection.
/// 2. A snapshot requested after receiving a `Resync` contains all changes before the `Resync`. It
///    may contain later changes too: the replica skips events up to the snapshot's revision.
/// 3. Revisions and versions come from a single sequence, which increases with every change of the
///    queue or register. A snapshot has a lower revision than already known only if the service
///    lost data.
/// 4. Snapshots and changes omit data that is not in the backend's format.
/// 5. While the source [needs polling](ReplicaSource::needs_polling), the stream may omit changes.
pub trait ReplicaSource: Send + Sync + 'static {
    /// The replica type: [`QueueReplica`](super::QueueReplica) or
    /// [`RegisterReplica`](super::RegisterReplica).
    type Replica: Replica;

    /// Opens a watch. Dropping the stream closes the watch. The stream ends only with the session,
    /// or after its last event: `Interrupted` or `Denied`.
    fn watch(&self) -> impl Stream<Item = WatchEvent<Change<Self>>> + Send;

    /// Loads a snapshot from the service.
    ///
    /// # Errors
    /// Any read error. Transient errors are retried. Permanent errors are reported to all waiters.
    ///
    /// # Cancel safety
    /// The future may be dropped at any await when the replica is no longer needed.
    fn load(&self) -> impl Future<Output = Result<Snapshot<Self>, BackendError>> + Send;

    /// Returns `true` if the watch omits changes, so snapshots must be loaded repeatedly. The
    /// result may change only together with a `Resync` or the end of the watch.
    ///
    /// A [`ReplicaTask`](super::ReplicaTask) then loads every 1 to 100 ms while a caller waits, and
    /// twice a second for holders and observers. The delays grow if a session polls many paths.
    fn needs_polling(&self) -> bool {
        false
    }

    /// Returns the number of entries ahead of this session's first entry at the last load, or 0 if
    /// unknown. A polling replica estimates the wait from this number.
    fn entries_ahead(&self) -> usize {
        0
    }
}

/// The change type of a source.
pub type Change<S> = <<S as ReplicaSource>::Replica as Replica>::Change;

/// The snapshot type of a source.
pub type Snapshot<S> = <<S as ReplicaSource>::Replica as Replica>::Snapshot;

/// An event from a watch.
#[derive(Debug)]
pub enum WatchEvent<T> {
    /// The watch is open and reports all later changes. Earlier changes may have been missed.
    Resync,
    /// The watched data changed.
    Changed(T),
    /// The watch is lost. No events follow, and the caller opens a new watch when it is its
    /// [turn](super::WatchPacer).
    Interrupted,
    /// The service refused the watch. No events follow.
    Denied(BackendError),
}

impl<T> WatchEvent<T> {
    /// Converts the payload of a `Changed` event.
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
/// A [`ReplicaTask`](super::ReplicaTask) calls these methods, never concurrently, in the order
/// `reset`, `load`, (`apply` | `load`)…, `fail`, `reset`…
pub trait Replica: Default + Send + Sync + 'static {
    /// The complete state at a revision.
    type Snapshot: Send;
    /// The changes in a watch event.
    type Change: Send;

    /// Clears the replica before a watch is opened.
    fn reset(&self);

    /// Returns the newest revision known to this session from outside the watch. Called before
    /// requesting a snapshot.
    fn known_revision(&self) -> u64;

    /// Applies a snapshot, requested when [`Replica::known_revision`] was `known`.
    fn load(&self, known: u64, snapshot: Self::Snapshot);

    /// Applies a change, which may be older than the snapshot.
    fn apply(&self, change: Self::Change);

    /// Waits until the replica finds that it has missed a change, and so needs a `load`.
    fn wait_incomplete(&self) -> impl Future<Output = ()> + Send {
        std::future::pending()
    }

    /// Fails all waiters, because the replica is no longer updated.
    fn fail(&self, error: &BackendError);
}
