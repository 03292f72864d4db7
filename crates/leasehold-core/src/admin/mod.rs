//! Administration: listing contenders, explaining a wait, and requesting or forcing a release.

mod contender_info;
mod contender_state;
mod queue_admin;
mod queue_stream;
mod stored;
mod wait_chain;

use std::fmt;
use std::time::Duration;

pub use contender_info::{ClaimsInfo, ContenderInfo, EntryDetails, EntryId, ParseEntryIdError};
pub use contender_state::ContenderState;
pub use queue_admin::Released;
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

/// The default time for which [`Admin::force_release`] waits for the holder to release.
const DEFAULT_GRACE: Duration = Duration::from_secs(10);

/// A handle for inspecting a namespace's queues, requesting or forcing releases, and steering
/// [schedules](Admin::schedules).
///
/// Created by [`Coordinator::admin`]. Works on the entries of all clients, and needs no lock, only
/// a coordinator of the same namespace. Reading a queue costs one or two requests, plus a request
/// per entry on ZooKeeper.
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
/// # Trust
///
/// An entry's description of its owner is unverified and affects no decision. Times come from the
/// owner's wall clock. Any client with write access to the service's keys can break every lock, so
/// grant this access only to trusted clients.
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

    /// Sets how long [`Admin::force_release`] waits for the holder to release the lock. The default
    /// is 10 s. With zero, the holder is not asked.
    #[must_use]
    pub fn grace(mut self, grace: Duration) -> Self {
        self.grace = grace;
        self
    }

    /// Selects queues in another client's layout, as used by [`Coordinator::at`]. Every name is
    /// then a verbatim path.
    ///
    /// These operations then fail with [`ErrorKind::Unsupported`]:
    ///
    /// - Listing [names](Admin::names).
    /// - Operations on semaphores: the limit determines the holders, and is not stored.
    /// - Asking for a release: the entries have no field for the request.
    #[must_use]
    pub fn layout(mut self, layout: ClientLayout) -> Self {
        self.layout = Some(layout);
        self
    }

    /// Lists the holders and waiters of `name` in queue order. The list is empty if there is no
    /// queue.
    ///
    /// The list is a snapshot and may already be outdated. Data that is not an entry is omitted. An
    /// entry with a value in a foreign format is listed without [details](ContenderInfo::details).
    ///
    /// # Errors
    /// - [`ErrorKind::InvalidName`].
    /// - [`ErrorKind::Unavailable`] if the service did not reply within the request timeout.
    /// - [`ErrorKind::Closed`] if the coordinator is shut down.
    /// - [`ErrorKind::PermissionDenied`], … if the service refuses.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn contenders(
        &self,
        recipe: Recipe,
        name: impl AsRef<str>,
    ) -> Result<Vec<ContenderInfo>, Error> {
        self.key(recipe, name)?.contenders(recipe).await
    }

    /// Returns a stream of the contenders of `name`: the current state, then the state after each
    /// change.
    ///
    /// Intermediate states may be skipped, but the latest state is always delivered eventually. The
    /// stream pauses while the connection or session is lost, and ends when the coordinator is shut
    /// down. Each change costs a read, so use it for inspection, not in locking code.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidName`], or [`ErrorKind::Unsupported`] (see [`Admin::layout`]).
    pub fn watch(&self, recipe: Recipe, name: impl AsRef<str>) -> Result<QueueStream, Error> {
        QueueStream::open(&self.key(recipe, name)?, recipe)
    }

    /// Returns the sorted names of `recipe` that start with `prefix` and have contenders.
    ///
    /// The prefix is plain text: `cache` matches `cachet`, but `cache/` does not. The service
    /// is read in pages, so the list is no snapshot. Only on ZooKeeper and Kubernetes do other
    /// names add to the cost: all names are transferred once.
    ///
    /// # Errors
    /// Same as [`Admin::contenders`].
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn names(&self, recipe: Recipe, prefix: impl AsRef<str>) -> Result<Vec<String>, Error> {
        let prefix = prefix.as_ref();
        let kind = recipe.kind();
        // The key's name is only used in errors.
        let key = KeyHandle::new(self.coordinator.clone(), kind, prefix);
        if let Some(layout) = self.layout {
            let detail = format!("the paths of the {layout} layout cannot be listed");
            return Err(key.error(ErrorKind::Unsupported, "list", &detail));
        }

        let paths = key.list_queues("list", kind, prefix).await?;
        let mut names: Vec<_> = paths.iter().map(|path| path.name()).collect();
        names.sort_unstable();
        Ok(names)
    }

    /// Asks the current holders to release, and returns their number.
    ///
    /// Each holder is notified once through
    /// [`Held::asked_to_release`](crate::Held::asked_to_release), which returns `requester`. The
    /// holder may ignore the request. A holder is never asked twice.
    ///
    /// # Errors
    /// Same as [`Admin::contenders`], and:
    ///
    /// - [`ErrorKind::InvalidArgument`] if `requester` is longer than
    ///   [`MAX_NAME_BYTES`](crate::config::MAX_NAME_BYTES) bytes.
    /// - [`ErrorKind::Corrupt`] if leasehold did not create the entry, so its holder cannot be
    ///   notified.
    /// - [`ErrorKind::TooLarge`] if the request does not fit into the entry.
    /// - [`ErrorKind::Unavailable`] if the holder keeps changing its entry for longer than the
    ///   request timeout.
    /// - [`ErrorKind::Indeterminate`] if the request was sent but got no reply.
    ///
    /// Some holders may have been asked despite an error.
    ///
    /// # Cancel safety
    /// Once polled, the operation continues even if the future is dropped.
    pub async fn ask_to_release(
        &self,
        recipe: Recipe,
        name: impl AsRef<str>,
        requester: impl AsRef<str>,
    ) -> Result<usize, Error> {
        self.key(recipe, name)?.ask_holders_to_release(recipe, requester.as_ref()).await
    }

    /// Asks the owner of `entry` to release, and returns `true` if the entry exists. A waiter is
    /// notified after its grant.
    ///
    /// # Errors
    /// Same as [`Admin::ask_to_release`].
    ///
    /// # Cancel safety
    /// Same as [`Admin::ask_to_release`].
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
    /// 1. Each holder is asked, as by [`Admin::ask_to_release`], and has the [grace
    ///    period](Admin::grace) to finish and release. If all holders release, the result is
    ///    [`Released::ByHolder`].
    /// 2. Each remaining holder loses the lock: [`Held::lost`](crate::Held::lost) resolves with
    ///    [`ForceReleased`](crate::LossReason::ForceReleased). The holder has three more seconds to
    ///    stop.
    /// 3. If the entry still exists, because the holder is dead, paused or disconnected, the entry
    ///    is removed.
    ///
    /// A holder in another client's layout cannot be notified, so its entry is removed immediately.
    ///
    /// Only the holders at the time of the call are affected, never the next holder.
    ///
    /// A disconnected or paused holder learns of the loss after the next holder has the lock. The
    /// resource must reject its writes by checking the [fencing token](crate::FencingToken).
    ///
    /// # Errors
    /// Same as [`Admin::contenders`], and:
    ///
    /// - [`ErrorKind::InvalidArgument`] as for [`Admin::ask_to_release`].
    /// - [`ErrorKind::Indeterminate`] if the removal was sent but got no reply.
    ///
    /// After an error, some entries may already be flagged or removed. A second call resumes the
    /// release, but acts on the holders at the time of the second call.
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

    /// Removes a single entry. Returns [`Released::WasFree`] if the entry does not exist.
    ///
    /// A holder is treated as in [`Admin::force_release`]. A waiter's entry is removed immediately,
    /// by force. A live waiter rejoins the end of the queue within a second or two.
    ///
    /// # Errors
    /// Same as [`Admin::force_release`].
    ///
    /// # Cancel safety
    /// Same as [`Admin::force_release`].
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
    /// Returns a handle for listing the namespace's contenders and requesting or forcing releases.
    pub fn admin(&self) -> Admin {
        Admin::new(self.clone())
    }
}
