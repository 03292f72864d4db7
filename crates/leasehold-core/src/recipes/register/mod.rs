//! The versioned register.
//!
//! # Implementation
//!
//! A handle has only a name and a codec. [`crate::client::register::record`] defines the value and
//! its header of write ids. [`crate::client::register::write`] implements writes,
//! [`crate::client::register::delete`] deletions, and [`crate::client::register::wait`] waits. They
//! also handle dropped futures.

mod stream;

use std::future::ready;
use std::time::Duration;
use std::{fmt, io};

use bytes::Bytes;
use futures_util::Stream;

pub use stream::RegisterStream;

use crate::client::coordinator::Coordinator;
use crate::client::key_handle::KeyHandle;
use crate::client::register::record::{RegisterRecord, without_placeholder};
use crate::client::register::write::{Precondition, Update, UpdateOutcome, WriteOutcome};
use crate::contract::key_path::KeyKind;
use crate::contract::session::VersionedValue;
use crate::engine::held::Held;
use crate::engine::register_view::{Freshness, KeptView};
use crate::engine::stall::Stall;
use crate::error::{Error, ErrorKind};
use crate::recipes::into_value::IntoValue;
use crate::util::acquire_timeout::AcquireTimeout;

/// A small value shared by all nodes, with a version for optimistic locking.
///
/// The version grows with every write. [`Register::compare_and_set`] and [`Register::update`] write
/// only if the version is unchanged. [`Register::write_held`] writes only if a lock is still held,
/// which the service checks in the same transaction.
///
/// A `Register` is a name and a [`Coordinator`]. Creating it performs no I/O. The value outlives
/// sessions and processes, until a [deletion](Register::delete). Use a register for small data
/// such as settings, positions and numbers. The size limit is
/// [`Capabilities::max_value_bytes`](crate::backend::Capabilities::max_value_bytes), minus about
/// 700 bytes for leasehold's header.
///
/// The values are bytes by default. With the feature `serde`, `json` returns a typed register.
///
/// ```
/// # use leasehold_core::{Coordinator, Error, ErrorKind};
/// # async fn example(coordinator: Coordinator) -> Result<(), Error> {
/// let settings = coordinator.register("settings");
/// let version = settings.write("colour=red").await?;
/// settings.compare_and_set(version, "colour=blue").await?;
/// let outdated = settings.compare_and_set(version, "colour=green").await;
/// assert_eq!(outdated.unwrap_err().kind(), ErrorKind::Conflict);
/// settings.update(|seen| {
///     let mut text = seen.map(|seen| seen.value.to_vec()).unwrap_or_default();
///     text.extend_from_slice(b" size=5");
///     Some(text.into())
/// }).await?;
/// assert!(settings.delete().await?);
/// # Ok(()) }
/// ```
///
/// # Guarantees and limits
///
/// At most one conditional write is applied per version. A register without a value has version 0.
/// No higher version ever repeats, even after a deletion.
///
/// A conditional write of the first value costs an additional request, which reserves the name. If
/// the write is interrupted, [`Admin::stored`](crate::admin::Admin::stored) may list a name
/// without a value. [`Register::delete`] removes such a name too.
///
/// Each write has a unique id, and the header keeps the latest 16 ids. After a lost reply, the
/// writer searches the header for its id. If the outcome stays unknown, the error is
/// [`ErrorKind::Indeterminate`]. A write that was or may still be applied is never reported as
/// failed.
///
/// A write preserves the list of earlier ids only if it reads the register before writing.
/// [`Register::write`] and a deletion erase the list, and [`Register::compare_and_set`] keeps only
/// the outcome for its own version. With several writers, prefer [`Register::update`].
///
/// A read is at least as fresh as every reply to any client before the read began. The exception is
/// ZooKeeper: a read can miss a write that another session has just completed, and a deposed leader
/// serves old values until it notices its replacement. But a holder sees the writes of the lock's
/// earlier holders. A stale value never lets a conditional write succeed or fail, and never makes
/// an update or a deletion return `Ok` without a change.
///
/// These guarantees have two conditions:
///
/// - The register is never deleted with the service's own tools, which may restart the versions.
/// - The service keeps confirmed writes. After a failover, Redis can show an older version and
///   accept a conditional write on it.
pub struct Register<T = Bytes> {
    key: KeyHandle,
    encode: fn(&T) -> io::Result<Bytes>,
    decode: fn(Bytes) -> io::Result<T>,
}

/// The outcome of an [update](Register::update).
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use = "the update may not have written anything"]
pub enum Updated<T = Bytes> {
    /// The closure's value was written.
    Written(VersionedValue<T>),
    /// The closure returned `None`. Nothing was written.
    Declined,
}

impl<T> Updated<T> {
    /// Returns the written value, if any.
    pub fn written(self) -> Option<VersionedValue<T>> {
        match self {
            Updated::Written(written) => Some(written),
            Updated::Declined => None,
        }
    }
}

/// The progress of a [`Register::watch`].
#[derive(Clone)]
enum Seen {
    /// The stream has not yielded an item yet.
    Nothing,
    /// The stored content behind the last item, or `None` for a register without a value.
    Content(Option<VersionedValue>),
}

impl Seen {
    /// After a restore, a version can name another value. So this compares the whole content.
    fn differs_from(&self, now: Option<&VersionedValue>) -> bool {
        match self {
            Seen::Nothing => true,
            Seen::Content(content) => content.as_ref() != now,
        }
    }
}

impl Coordinator {
    /// Returns a handle to the register `name`. Performs no I/O; an invalid name is reported on
    /// first use.
    pub fn register(&self, name: impl AsRef<str>) -> Register {
        Register {
            key: KeyHandle::new(self.clone(), KeyKind::Register, name.as_ref()),
            encode: |bytes| Ok(bytes.clone()),
            decode: Ok,
        }
    }
}

#[cfg(feature = "serde")]
impl Register {
    /// Converts to a register of `T`, stored as JSON. Needs the feature `serde`.
    ///
    /// The service does not store the type. During a rolling update, each version of `T` must
    /// decode the values of both versions.
    ///
    /// ```
    /// # use leasehold_core::{Coordinator, Error};
    /// #[derive(serde::Serialize, serde::Deserialize)]
    /// struct Settings { workers: u32 }
    ///
    /// # async fn example(coordinator: Coordinator) -> Result<(), Error> {
    /// let settings = coordinator.register("settings").json::<Settings>();
    /// settings.write(Settings { workers: 4 }).await?;
    /// assert_eq!(settings.read().await?.map(|seen| seen.value.workers), Some(4));
    /// # Ok(()) }
    /// ```
    pub fn json<T: serde::Serialize + serde::de::DeserializeOwned>(self) -> Register<T> {
        Register {
            key: self.key,
            encode: |value| Ok(serde_json::to_vec(value)?.into()),
            decode: |bytes| Ok(serde_json::from_slice(&bytes)?),
        }
    }
}

impl<T> Register<T> {
    /// Returns the name as given.
    pub fn name(&self) -> &str {
        self.key.name()
    }

    /// Reads the value and its version. Returns `None` if the register is unwritten or deleted.
    ///
    /// # Errors
    /// - [`ErrorKind::InvalidName`].
    /// - [`ErrorKind::Unavailable`] if the service did not reply within the request timeout.
    /// - [`ErrorKind::Corrupt`] if the stored value is not in the register format, or is not a
    ///   valid `T`. In the second case, the error's source gives the reason.
    /// - [`ErrorKind::Closed`] if the coordinator is shut down.
    /// - [`ErrorKind::Unauthenticated`], [`ErrorKind::PermissionDenied`], … if the service refuses
    ///   permanently.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn read(&self) -> Result<Option<VersionedValue<T>>, Error> {
        let record = self.key.read_record("read").await?;
        self.decoded("read", &record)
    }

    /// Writes `value` unconditionally and returns the new version.
    ///
    /// # Errors
    /// - [`ErrorKind::TooLarge`], or an error of [`Register::read`]: nothing was written. An
    ///   invalid old value causes no [`ErrorKind::Corrupt`], because it is not read.
    /// - [`ErrorKind::InvalidArgument`] if the value cannot be encoded and decoded again, such as
    ///   NaN in JSON. Nothing was written. JSON stores `Some(NaN)` as `None`, without an error.
    /// - [`ErrorKind::Indeterminate`] if the reply was lost and the value is not found afterwards.
    ///   The write was overwritten, was lost, or is still in flight.
    /// - [`ErrorKind::DriverGone`] also leaves the outcome unknown.
    ///
    /// # Cancel safety
    /// Once polled, the write may be applied even if the future is dropped.
    pub async fn write(&self, value: impl IntoValue<T>) -> Result<u64, Error> {
        self.put("write", value.into_value(), None).await
    }

    /// Writes like [`Register::write`], but only if `held` is still held.
    ///
    /// The service checks the hold in the same transaction. Nothing is written once another client
    /// may hold the lock in a conflicting mode, however long this process was paused. This fences
    /// data stored in the lock's own service.
    ///
    /// A write that begins under a write lock is never applied after a
    /// [downgrade](crate::RwLockWriteGuard::downgrade).
    ///
    /// # Errors
    /// Same as [`Register::write`], and:
    ///
    /// - [`ErrorKind::Lost`] if the hold has ended, or was downgraded during the call. Nothing was
    ///   written.
    /// - [`ErrorKind::InvalidArgument`] if `held` belongs to a different coordinator.
    ///
    /// # Cancel safety
    /// Same as [`Register::write`].
    pub async fn write_held(&self, held: &Held, value: impl IntoValue<T>) -> Result<u64, Error> {
        self.put("write_held", value.into_value(), Some(held)).await
    }

    /// Writes `value` if the register has `version`, and returns the new version. Version 0 means
    /// an unwritten or deleted register.
    ///
    /// # Errors
    /// - [`ErrorKind::Conflict`] if the version differs. Nothing was written.
    /// - [`ErrorKind::Indeterminate`] if the reply was lost, and either the service stays
    ///   unreachable, or later writes or a deletion have removed the outcome from the header.
    /// - The errors of [`Register::write`].
    ///
    /// # Cancel safety
    /// Same as [`Register::write`].
    pub async fn compare_and_set(&self, version: u64, value: impl IntoValue<T>) -> Result<u64, Error> {
        self.swap("compare_and_set", version, value.into_value(), None).await
    }

    /// Writes like [`Register::compare_and_set`], but only if `held` is still held.
    ///
    /// # Errors
    /// Same as [`Register::compare_and_set`] and [`Register::write_held`]. If both conditions fail,
    /// the error is [`ErrorKind::Lost`].
    ///
    /// # Cancel safety
    /// Same as [`Register::write`].
    pub async fn compare_and_set_held(
        &self,
        held: &Held,
        version: u64,
        value: impl IntoValue<T>,
    ) -> Result<u64, Error> {
        self.swap("compare_and_set_held", version, value.into_value(), Some(held)).await
    }

    /// Replaces the value with the result of `compute`. A result of `None` keeps the value.
    ///
    /// Reads, computes, and writes if the version is unchanged. After a conflict, retries with a
    /// short, jittered delay. So **`compute` may run any number of times** and should have no side
    /// effects. Each run gets the latest value, and only the last result is written. An update is
    /// applied at most once, even if replies are lost.
    ///
    /// The updates of a coordinator take turns, so they do not conflict with each other. A caller
    /// that blocks in `compute`, or is no longer polled, delays the others by 250 ms.
    ///
    /// Between coordinators, **updates are not fair**: on a busy register, a client with higher
    /// latency can keep losing to the others indefinitely. To prevent starvation, have every writer
    /// take the same [`Mutex`](crate::Mutex) first. To limit how long a call retries, use
    /// [`Register::update_for`].
    ///
    /// # Errors
    /// Same as [`Register::read`] and [`Register::compare_and_set`], but never a conflict.
    ///
    /// # Cancel safety
    /// Same as [`Register::write`].
    pub async fn update(
        &self,
        compute: impl FnMut(Option<VersionedValue<T>>) -> Option<T>,
    ) -> Result<Updated<T>, Error> {
        self.update_within("update", AcquireTimeout::Never, compute).await
    }

    /// Updates like [`Register::update`], but stops waiting for its turn and retrying conflicts
    /// after `timeout`. Every call tries at least once.
    ///
    /// A started try always finishes, so its requests can exceed `timeout`, each by up to the
    /// request timeout.
    ///
    /// # Errors
    /// Same as [`Register::update`], and [`ErrorKind::Conflict`] if each try until the timeout
    /// conflicted with another writer. Nothing was written then.
    ///
    /// # Cancel safety
    /// Same as [`Register::write`].
    pub async fn update_for(
        &self,
        timeout: Duration,
        compute: impl FnMut(Option<VersionedValue<T>>) -> Option<T>,
    ) -> Result<Updated<T>, Error> {
        self.update_within("update_for", timeout.into(), compute).await
    }

    /// Deletes the register, even if its value is damaged. Returns `false` if there was no value.
    ///
    /// Afterwards, reads and waits return `None`, and a write on condition of an earlier version is
    /// refused. A later write creates the register again, with a higher version. A call never
    /// deletes twice. After a lost reply, two concurrent calls may both return `true`.
    ///
    /// # Fencing
    /// **A deletion is not fenced**: a stale holder can delete the value of the next holder. Under
    /// a lock, use [`Register::compare_and_delete`] with the version of your own guarded write.
    /// [`Register::write_held`] still refuses a stale holder after a deletion.
    ///
    /// If the value contains a [`Fence`](crate::fencing::Fence) or a token, the deletion gives up
    /// this mark. The next write is then accepted from any holder, however stale.
    ///
    /// # Errors
    /// - An error of [`Register::read`], except [`ErrorKind::Corrupt`]: nothing was deleted.
    /// - [`ErrorKind::Indeterminate`] if the reply was lost, and either the service stays
    ///   unreachable or the register has a value that may be newer than the deletion.
    /// - [`ErrorKind::DriverGone`] also leaves the outcome unknown.
    ///
    /// # Cancel safety
    /// Once polled, the register may be deleted even if the future is dropped. A value written
    /// after the drop is never deleted.
    pub async fn delete(&self) -> Result<bool, Error> {
        self.key.delete_record("delete", |_| ready(Ok(()))).await
    }

    /// Deletes the register if its version is `version`. Succeeds only if this call made the
    /// deletion, so at most once per version. Version 0 never matches.
    ///
    /// # Errors
    /// - [`ErrorKind::Conflict`] if the version differs, or the register has no value.
    /// - [`ErrorKind::Indeterminate`] if the reply was lost and the register is gone, because
    ///   another caller may have made the deletion.
    /// - The errors of [`Register::delete`].
    ///
    /// # Cancel safety
    /// Same as [`Register::delete`].
    pub async fn compare_and_delete(&self, version: u64) -> Result<(), Error> {
        const OPERATION: &str = "compare_and_delete";
        let has_deleted = self.key.delete_version(OPERATION, version).await?;
        if !has_deleted {
            return Err(self.conflict_error(OPERATION, version));
        }
        Ok(())
    }

    /// Waits until the version differs from `version`, and returns the current value, or `None`
    /// after a deletion. With 0, waits until the register has a value.
    ///
    /// The wait survives disconnections, service restarts and session loss.
    ///
    /// # Errors
    /// - [`ErrorKind::InvalidName`] or [`ErrorKind::Corrupt`], as for [`Register::read`].
    /// - [`ErrorKind::Closed`] if the coordinator is shut down, even during the wait.
    /// - Any permanent refusal by the service.
    ///
    /// While the service is unreachable, the call keeps waiting.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn changed(&self, version: u64) -> Result<Option<VersionedValue<T>>, Error> {
        let differs = move |now: Option<&VersionedValue>| now.map_or(0, |now| now.version) != version;
        let (_stored, value) = self.wait_until("changed", Freshness::NewRead, differs).await?;
        Ok(value)
    }

    /// Returns a stream of the current value, then the value after each change. A deletion yields
    /// `None`.
    ///
    /// A value or deletion may be skipped if it is overwritten, but the latest is always delivered.
    /// The streams of a coordinator share their reads, so a change costs a single read, and so does
    /// a further stream.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidName`].
    ///
    /// Unlike the items of an election or a group, each item is a `Result`, because a stored value
    /// can be [`Corrupt`](ErrorKind::Corrupt) or of another type. The stream waits out refusals
    /// like [`Election::lead`](crate::Election::lead). It yields any further error of
    /// [`Register::changed`], and then ends. The stream retries only while it is polled, so until
    /// then the status shows the last refusal.
    ///
    /// # Cancel safety
    /// Dropping the stream, or the future of its next item, has no effect and loses no item.
    pub fn watch(&self) -> Result<RegisterStream<T>, Error>
    where
        T: Send + 'static,
    {
        self.key.path("watch")?;
        Ok(RegisterStream::new(self.key.name().clone(), self.values()))
    }

    fn values(&self) -> impl Stream<Item = Result<Option<VersionedValue<T>>, Error>> + Send + 'static + use<T>
    where
        T: Send + 'static,
    {
        let register = self.clone();
        let start = (register, KeptView::default(), Seen::Nothing);

        futures_util::stream::unfold(Some(start), |state| async {
            let (register, mut view, seen) = state?;
            let last = match &seen {
                Seen::Nothing => None,
                Seen::Content(content) => content.clone(),
            };
            let differs = move |now: Option<&VersionedValue>| seen.differs_from(now);

            let mut stall = Stall::new(register.key.coordinator().engine());
            loop {
                let freshness = Freshness::Continued { view: view.clone(), seen: last.clone() };
                let error = match register.wait_until("watch", freshness, differs.clone()).await {
                    Ok((stored, value)) => {
                        let next_state = (register, view, Seen::Content(stored));
                        return Some((Ok(value), Some(next_state)));
                    }
                    Err(error) => error,
                };

                let waited = register.wait_until_readable(&mut stall, error).await;
                if let Err(error) = waited {
                    return Some((Err(error), None));
                }

                // The view may still have the content that caused the error.
                view = KeptView::default();
            }
        })
    }

    /// Waits out `error`. Sends plain reads, because a wait does not report that it works again.
    async fn wait_until_readable(&self, stall: &mut Stall, error: Error) -> Result<(), Error> {
        let mut failure = Some(error);
        while let Some(error) = failure {
            let pause = stall.pause_after(error)?;
            self.key.sleep(pause).await;
            failure = self.key.read_record("watch").await.err();
        }

        stall.end();
        Ok(())
    }

    /// Waits until `accepts` the stored content. Returns this content and its decoded value.
    async fn wait_until(
        &self,
        operation: &'static str,
        freshness: Freshness,
        accepts: impl Fn(Option<&VersionedValue>) -> bool + Send + 'static,
    ) -> Result<(Option<VersionedValue>, Option<VersionedValue<T>>), Error> {
        let path = self.key.path(operation)?;
        let check = move |now: Option<&VersionedValue>| {
            let now = without_placeholder(now);
            if accepts(now) { Some(now.cloned()) } else { None }
        };
        let stored = self.key.wait_for_register(operation, &path, freshness, check).await?;

        let record = RegisterRecord::decode(stored.as_ref());
        let record = record.ok_or_else(|| self.key.corrupt_register(operation))?;
        Ok((stored, self.decoded(operation, &record)?))
    }

    async fn put(&self, operation: &'static str, value: T, held: Option<&Held>) -> Result<u64, Error> {
        let value = self.encoded(operation, &value)?;
        match self.key.write_record(operation, Precondition::Any, &value, held).await? {
            WriteOutcome::Written { version } => Ok(version),
            WriteOutcome::VersionDiffers => {
                let detail = "unexpected reply: a version conflict for a write without a version condition";
                Err(self.key.error(ErrorKind::Corrupt, operation, detail))
            }
        }
    }

    async fn swap(
        &self,
        operation: &'static str,
        version: u64,
        value: T,
        held: Option<&Held>,
    ) -> Result<u64, Error> {
        let value = self.encoded(operation, &value)?;
        match self.key.write_record(operation, Precondition::Version(version), &value, held).await? {
            WriteOutcome::Written { version } => Ok(version),
            WriteOutcome::VersionDiffers => Err(self.conflict_error(operation, version)),
        }
    }

    async fn update_within(
        &self,
        operation: &'static str,
        timeout: AcquireTimeout,
        mut compute: impl FnMut(Option<VersionedValue<T>>) -> Option<T>,
    ) -> Result<Updated<T>, Error> {
        let update = |seen: &RegisterRecord| {
            let current = self.decoded(operation, seen)?;
            let Some(value) = compute(current) else { return Ok(Update::Keep(None)) };
            Ok(Update::Write(self.encoded(operation, &value)?, Some(value)))
        };
        let outcome = self.key.update_within(operation, timeout, None, update).await?;

        match outcome {
            UpdateOutcome::Written(version, Some(value)) => {
                Ok(Updated::Written(VersionedValue { value, version }))
            }
            UpdateOutcome::Written(_, None) | UpdateOutcome::Kept(_) => Ok(Updated::Declined),
            UpdateOutcome::TimedOut => {
                let detail = "every attempt before the timeout conflicted with another writer";
                Err(self.key.error(ErrorKind::Conflict, operation, detail))
            }
        }
    }

    fn conflict_error(&self, operation: &'static str, expected: u64) -> Error {
        let detail = format!("the register does not match version {expected}; read it again");
        self.key.error(ErrorKind::Conflict, operation, &detail)
    }

    fn encoded(&self, operation: &'static str, value: &T) -> Result<Bytes, Error> {
        let invalid = |error: io::Error| {
            let detail = "the value cannot be encoded and decoded again; check its numbers and map keys";
            self.key.error(ErrorKind::InvalidArgument, operation, detail).with_source(error)
        };

        let bytes = (self.encode)(value).map_err(invalid)?;
        // A value that does not decode would make every later read and update fail.
        (self.decode)(bytes.clone()).map_err(invalid)?;
        Ok(bytes)
    }

    fn decoded(
        &self,
        operation: &'static str,
        record: &RegisterRecord,
    ) -> Result<Option<VersionedValue<T>>, Error> {
        let Some(VersionedValue { value, version }) = record.versioned() else { return Ok(None) };

        let value = (self.decode)(value).map_err(|error| {
            let expected = std::any::type_name::<T>();
            let detail =
                format!("the value is not a valid {expected}; use the writer's type or overwrite it");
            self.key.error(ErrorKind::Corrupt, operation, &detail).with_source(error)
        })?;
        Ok(Some(VersionedValue { value, version }))
    }
}

impl<T> Clone for Register<T> {
    fn clone(&self) -> Self {
        Self { key: self.key.clone(), ..*self }
    }
}

impl<T> fmt::Debug for Register<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Register").field("name", &self.key).finish_non_exhaustive()
    }
}
