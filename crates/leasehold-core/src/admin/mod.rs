//! Tools for listing contenders, finding out what is blocking a lock, and requesting or forcing a
//! release.

mod contender_info;
mod contender_state;
mod queue_admin;
mod queue_listing;
mod queue_stream;
mod stored;
mod wait_chain;

use std::fmt;
use std::time::Duration;

pub use contender_info::{ClaimsInfo, ContenderInfo, EntryDetails, EntryId, ParseEntryIdError};
pub use contender_state::ContenderState;
pub use queue_admin::Released;
pub use queue_listing::QueueInfo;
pub use queue_stream::QueueStream;
pub use stored::Stored;
pub use wait_chain::{WaitChain, WaitLink};

pub use crate::contract::contenders::Mode;
pub use crate::contract::recipe::Recipe;
pub use crate::engine::claims::MemberState;

use crate::client::coordinator::Coordinator;
use crate::client::key_handle::KeyHandle;
use crate::contract::client_layout::ClientLayout;
use crate::contract::key_path;
use crate::error::{Error, ErrorKind};

/// How long [`Admin::force_release`] waits by default for the holder to release the lock.
const DEFAULT_GRACE: Duration = Duration::from_secs(10);

/// A handle for inspecting a namespace's queues, requesting or forcing releases, and managing
/// [schedules](Admin::schedules).
///
/// Use it to find out who holds a lock, or to free one that is stuck. You can get a handle by
/// calling [`Coordinator::admin`] on any coordinator in the lock's namespace. The handle can act on
/// any client's queue entries and doesn't require you to hold a lock.
///
/// ```
/// # extern crate leasehold_core as leasehold;
/// use leasehold::admin::Recipe;
/// use leasehold::Coordinator;
///
/// # async fn example(coordinator: Coordinator) -> Result<(), leasehold_core::Error> {
/// let admin = coordinator.admin();
/// for name in admin.names(Recipe::Mutex, "cache/").await? {
///     for contender in admin.contenders(Recipe::Mutex, &name).await? {
///         println!("{name}: {contender}");
///     }
/// }
/// admin.ask_to_release(Recipe::Mutex, "cache/users", "ops: deployment at noon").await?;
/// # Ok(()) }
/// ```
///
/// Reading a queue takes one or two requests. On ZooKeeper, it takes an additional request for each
/// entry.
///
/// # Trust
///
/// The owner information in a queue entry is not verified, and leasehold never
/// bases a locking decision on it. Timestamps come from the owner's wall clock. Any client with
/// write access to the service's keys can break every lock, so only grant that access to clients
/// you trust.
#[derive(Clone)]
pub struct Admin {
    coordinator: Coordinator,
    grace: Duration,
    layout: Option<ClientLayout>,
}

impl Admin {
    pub(crate) fn new(coordinator: Coordinator) -> Self {
        Self { coordinator, grace: DEFAULT_GRACE, layout: None }
    }

    pub(crate) fn coordinator(&self) -> &Coordinator {
        &self.coordinator
    }

    /// Sets how long [`Admin::force_release`] waits for the holder to release the lock.
    ///
    /// The default is 10 s. If you set it to zero, the release is forced without asking the holder
    /// first.
    #[must_use]
    pub fn grace(mut self, grace: Duration) -> Self {
        self.grace = grace;
        self
    }

    /// Configures this handle to use another client library's queue layout, as [`Coordinator::at`]
    /// does.
    ///
    /// Every name is then interpreted as a literal path, and the following operations fail with
    /// [`ErrorKind::Unsupported`]:
    ///
    /// - Listing [names](Admin::names).
    /// - Any operation on a semaphore. The total number of permits is not stored, so there is no
    ///   way to tell holders from waiters.
    /// - Asking a holder to release its lock, because the entry format has no field for such a
    ///   request.
    #[must_use]
    pub fn layout(mut self, layout: ClientLayout) -> Self {
        self.layout = Some(layout);
        self
    }

    /// Lists the holders and waiters of `name` in queue order.
    ///
    /// The list is a snapshot that may be out of date by the time you see it. It is empty if the
    /// queue doesn't exist. If an entry's value is not in leasehold's format, the entry is listed
    /// without [details](ContenderInfo::details). Anything that isn't a queue entry is skipped.
    ///
    /// # Errors
    /// - [`ErrorKind::InvalidName`] if the name is invalid.
    /// - [`ErrorKind::Unavailable`] if the service did not reply within the request timeout.
    /// - [`ErrorKind::Closed`] if the coordinator is shut down.
    /// - [`ErrorKind::PermissionDenied`] or a similar kind if the service rejects the request.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    #[doc(alias = "getParticipantNodes")]
    pub async fn contenders(
        &self,
        recipe: Recipe,
        name: impl AsRef<str>,
    ) -> Result<Vec<ContenderInfo>, Error> {
        self.key(recipe, name)?.contenders(recipe).await
    }

    /// Returns the [time](crate::backend::Queue::pending_expiry) until this coordinator can remove
    /// the contenders for `name` that appear to be dead, if there are any.
    #[doc(hidden)]
    pub async fn pending_expiry(&self, recipe: Recipe, name: &str) -> Result<Option<Duration>, Error> {
        self.key(recipe, name)?.pending_expiry().await
    }

    /// Returns a stream that yields the current contenders for `name`, and an updated list whenever
    /// they change.
    ///
    /// The stream may skip intermediate states, but always delivers the latest one eventually. It
    /// pauses while the connection or session is lost, and ends when the coordinator is shut down.
    /// Because every change costs a read request, use the stream for inspection rather than in your
    /// locking code.
    ///
    /// # Errors
    /// Returns [`ErrorKind::InvalidName`] if the name is invalid, or [`ErrorKind::Unsupported`] in
    /// the cases described under [`Admin::layout`].
    pub fn watch(&self, recipe: Recipe, name: impl AsRef<str>) -> Result<QueueStream, Error> {
        QueueStream::open(&self.key(recipe, name)?, recipe)
    }

    /// Asks the current holders to release the lock, and returns the number of holders.
    ///
    /// Each holder is notified through [`Held::asked_to_release`](crate::Held::asked_to_release),
    /// which returns `requester`. A holder is free to ignore the request and is never asked twice.
    ///
    /// # Errors
    /// In addition to the errors from [`Admin::contenders`], this method returns:
    ///
    /// - [`ErrorKind::InvalidArgument`] if `requester` is longer than
    ///   [`MAX_NAME_BYTES`](crate::config::MAX_NAME_BYTES) bytes.
    /// - [`ErrorKind::Corrupt`] if a holder cannot be notified because its entry wasn't created by
    ///   leasehold.
    /// - [`ErrorKind::TooLarge`] if the holder's entry has no room to store the request.
    /// - [`ErrorKind::Unavailable`] if the holder keeps changing its entry for longer than the
    ///   request timeout.
    /// - [`ErrorKind::Indeterminate`] if the request was sent but got no reply.
    ///
    /// Even if the call fails, some holders may already have been asked to release the lock.
    ///
    /// # Cancel safety
    /// Once polled, the operation continues even if the future is dropped.
    #[doc(alias("Revoker", "attemptRevoke"))]
    pub async fn ask_to_release(
        &self,
        recipe: Recipe,
        name: impl AsRef<str>,
        requester: impl AsRef<str>,
    ) -> Result<usize, Error> {
        self.key(recipe, name)?.ask_holders_to_release(recipe, requester.as_ref()).await
    }

    /// Asks the owner of `entry` to release the lock, and returns `true` if the entry exists.
    ///
    /// If the owner is still waiting for the lock, it receives the request after acquiring the
    /// lock.
    ///
    /// # Errors
    /// Returns the same errors as [`Admin::ask_to_release`].
    ///
    /// # Cancel safety
    /// Once polled, the operation continues even if the future is dropped.
    pub async fn ask_entry_to_release(
        &self,
        recipe: Recipe,
        name: impl AsRef<str>,
        entry: EntryId,
        requester: impl AsRef<str>,
    ) -> Result<bool, Error> {
        self.key(recipe, name)?.ask_entry_to_release(entry, requester.as_ref()).await
    }

    /// Asks the current holders to release the lock, and forces the release if they do not.
    ///
    /// 1. Each holder receives a request, as with [`Admin::ask_to_release`], and is given a [grace
    ///    period](Admin::grace) to finish its work and release the lock. If every holder does so in
    ///    time, the result is [`Released::ByHolder`].
    /// 2. Any remaining holder loses the lock, which causes [`Held::lost`](crate::Held::lost) to
    ///    resolve with [`ForceReleased`](crate::LossReason::ForceReleased). The holder then has
    ///    three more seconds to stop.
    /// 3. Finally, the holder's queue entry is removed if it still exists. This happens when the
    ///    holder is dead, paused or disconnected.
    ///
    /// If the lock uses another client library's layout, the holder cannot be notified, so its
    /// entry is removed immediately.
    ///
    /// This only affects whoever holds the lock when you make the call, never the next holder.
    ///
    /// A disconnected or paused holder doesn't find out that it has lost the lock until after the
    /// next holder has acquired it. Your resource must check the [fencing
    /// token](crate::FencingToken) to reject the old holder's writes.
    ///
    /// # Errors
    /// In addition to the errors from [`Admin::contenders`], this method returns:
    ///
    /// - [`ErrorKind::InvalidArgument`] if `requester` is too long (see [`Admin::ask_to_release`]).
    /// - [`ErrorKind::Corrupt`] if an etcd path that is shared with another client is held by a key
    ///   that no lock client would write. Such a key may be data, so it is left alone.
    /// - [`ErrorKind::Indeterminate`] if the request to remove the entry was sent but no reply
    ///   arrived.
    ///
    /// If the call fails, some entries may already have been removed or marked for release. Calling
    /// this method again resumes the release, but acts on whoever holds the lock at that point.
    ///
    /// # Cancel safety
    /// Once polled, the operation continues even if the future is dropped.
    pub async fn force_release(
        &self,
        recipe: Recipe,
        name: impl AsRef<str>,
        requester: impl AsRef<str>,
    ) -> Result<Released, Error> {
        self.key(recipe, name)?.force_release_holders(recipe, requester.as_ref(), self.grace).await
    }

    /// Removes a single entry, or returns [`Released::WasFree`] if it does not exist.
    ///
    /// If the entry belongs to a holder, this method follows the same steps as
    /// [`Admin::force_release`]. If it belongs to a waiter, it is removed right away. A waiter that
    /// is still alive rejoins at the back of the queue within a second or two.
    ///
    /// # Errors
    /// Returns the same errors as [`Admin::force_release`].
    ///
    /// # Cancel safety
    /// Once polled, the operation continues even if the future is dropped.
    pub async fn force_release_entry(
        &self,
        recipe: Recipe,
        name: impl AsRef<str>,
        entry: EntryId,
        requester: impl AsRef<str>,
    ) -> Result<Released, Error> {
        self.key(recipe, name)?.force_release_entry(recipe, entry, requester.as_ref(), self.grace).await
    }

    fn key(&self, recipe: Recipe, name: impl AsRef<str>) -> Result<KeyHandle, Error> {
        let key = || KeyHandle::new(self.coordinator.clone(), recipe.kind(), name.as_ref());
        match self.layout {
            None => Ok(key()),
            Some(layout) if recipe == Recipe::Semaphore => {
                let detail = format!("a semaphore in the {layout} layout does not store its limit");
                Err(key().error(ErrorKind::Unsupported, "admin", &detail))
            }
            Some(layout) => self.coordinator.at(layout, name).key(recipe, None),
        }
    }
}

impl fmt::Debug for Admin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Admin")
            .field("coordinator", &self.coordinator)
            .field("grace", &self.grace)
            .field("layout", &self.layout)
            .finish()
    }
}

/// Rejects a requester name that is too long to store in an entry.
fn check_requester(key: &KeyHandle, operation: &'static str, requester: &str) -> Result<(), Error> {
    if requester.len() <= key_path::MAX_NAME_BYTES {
        return Ok(());
    }

    let detail = format!(
        "the requester name must be at most {} bytes long, but is {} bytes",
        key_path::MAX_NAME_BYTES,
        requester.len()
    );
    Err(key.error(ErrorKind::InvalidArgument, operation, &detail))
}

impl Coordinator {
    /// Returns a handle for administering this namespace. You can use it to list holders and
    /// waiters, and to ask or force a holder to release its lock.
    pub fn admin(&self) -> Admin {
        Admin::new(self.clone())
    }
}
