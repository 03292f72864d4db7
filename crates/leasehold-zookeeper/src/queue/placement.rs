//! The steps of an enqueue: the checks, the creation of the entry, and that of its directory.
//!
//! # Implementation
//!
//! 1. A repeated enqueue first looks for the entry of the earlier call; see
//!    [`attempts`](super::attempts).
//! 2. A try lists the queue first, so that a busy lock costs no write. An entry in a foreign layout
//!    lists first too, to find unknown nodes. Both repeat their check after the creation.
//! 3. The server deletes empty directories, so a name is often *new*. In leasehold's layout, a
//!    single transaction then creates the directory and the entry. It is sent once a request has
//!    found no directory, or as the first request in a [run of new names](super::new_names).
//! 4. That transaction has no effect if the directory exists or may not be created. The enqueue
//!    then continues with separate requests, which report any error.

use std::sync::Arc;

use futures::future::OptionFuture;
use futures::{FutureExt, TryFutureExt, join};
use leasehold_core::backend::{AttemptId, BackendError, BackendErrorKind, EnqueueOutcome, NewEntry};
use zookeeper_client::{CreateMode, Error};

use super::ZooKeeperQueue;
use super::attempts::CreateStatus;
use super::enqueue::CreatedEntry;
use super::layout::NodeName;
use super::listing::{Listing, as_unsigned, order};
use crate::connection::acl::AclPolicy;
use crate::connection::{CatchUp, Request};
use crate::error;
use crate::session::cleanup;

/// An entry that exists.
struct PlacedEntry {
    name: NodeName,
    order: u64,
    /// The queue at or after the creation, if it is known.
    listing: Option<Arc<Listing>>,
    /// `true` if this enqueue has also created the directory.
    is_new_name: bool,
}

/// The result of the checks before a creation.
enum Admission {
    /// The queue does not admit the try.
    Busy,
    /// A listing has found no directory.
    NewName,
    Admitted,
}

impl ZooKeeperQueue {
    pub(super) async fn enqueue_within(
        &self,
        request: &Request<'_>,
        entry: &NewEntry,
    ) -> Result<EnqueueOutcome, BackendError> {
        let attempts = &self.connection.attempts;
        let attempt_lock = attempts.register(entry.attempt, &self.directory, self.reserved_path_bytes)?;
        let _attempt_guard = attempt_lock.lock().await;

        let mut placed = match attempts.status(entry.attempt) {
            None => None,
            Some(status) => self.recover_entry(request, entry.attempt, status).await?,
        };
        if placed.is_none() {
            request.set_indeterminate(false);
            placed = self.place_entry(request, entry).await?;
        }

        if !self.is_foreign() {
            self.connection.new_names.record(placed.as_ref().is_some_and(|placed| placed.is_new_name));
        }
        match placed {
            Some(placed) => self.check_placed(request, entry, placed).await,
            None => Ok(EnqueueOutcome::Busy),
        }
    }

    /// Creates the entry. Returns `None` if the queue does not admit a try.
    async fn place_entry(
        &self,
        request: &Request<'_>,
        entry: &NewEntry,
    ) -> Result<Option<PlacedEntry>, BackendError> {
        if self.connection.new_names.is_in_run()
            && let Some(placed) = self.create_with_directory(request, entry).await?
        {
            return Ok(Some(placed));
        }

        match self.admit(request, entry).await? {
            Admission::Busy => return Ok(None),
            Admission::NewName => {
                if let Some(placed) = self.create_with_directory(request, entry).await? {
                    return Ok(Some(placed));
                }
            }
            Admission::Admitted => {}
        }
        self.create_entry(request, entry).await.map(Some)
    }

    /// Makes the checks that precede a try, and an entry in a foreign layout.
    async fn admit(&self, request: &Request<'_>, entry: &NewEntry) -> Result<Admission, BackendError> {
        if self.is_foreign() && self.foreign_acl.get().is_none() {
            let (acl, is_empty) = request.inspect_foreign_directory(&self.directory.path).await?;
            self.foreign_acl.get_or_init(|| acl);
            if is_empty {
                return Ok(Admission::Admitted);
            }
        }

        if !entry.only_if_free {
            // An old listing without foreign nodes is enough, because the check is repeated after
            // the creation. A foreign node may be deleted by now, so list again in this case.
            let is_clean = |listing: Arc<Listing>| listing.check_no_foreign_node(&self.directory).is_ok();
            if !self.is_foreign() || self.reader.last_listing().is_some_and(is_clean) {
                return Ok(Admission::Admitted);
            }
        }

        let listing = self.list(request).await?;
        listing.check_no_foreign_node(&self.directory)?;
        Ok(if !listing.has_directory() {
            Admission::NewName
        } else if entry.only_if_free && !listing.contenders.admits(entry.mode) {
            Admission::Busy
        } else {
            Admission::Admitted
        })
    }

    /// Repeats the checks of [`Self::admit`] with the entry in place. Deletes the entry if they
    /// fail.
    async fn check_placed(
        &self,
        request: &Request<'_>,
        entry: &NewEntry,
        placed: PlacedEntry,
    ) -> Result<EnqueueOutcome, BackendError> {
        let PlacedEntry { name, order, listing, .. } = placed;
        let listing = match listing {
            Some(listing) => listing,
            None if entry.only_if_free || self.is_foreign() => self.list(request).await?,
            None => return Ok(EnqueueOutcome::Placed { order, contenders: None }),
        };

        if let Err(error) = self.check_entry(&name, &listing) {
            self.roll_back_entry(request, &name).await?;
            return Err(error);
        }
        if entry.only_if_free && !listing.ahead_of(entry.attempt).admits(entry.mode) {
            self.roll_back_entry(request, &name).await?;
            return Ok(EnqueueOutcome::Busy);
        }
        Ok(EnqueueOutcome::Placed { order, contenders: Some(listing.contenders.clone()) })
    }

    /// Checks that all clients of the directory see this node as a contender at the same position.
    fn check_entry(&self, name: &NodeName, listing: &Listing) -> Result<(), BackendError> {
        if self.is_foreign() && !name.has_sequence_headroom() {
            let message = format!(
                "{}: its sequence is about to run out, which breaks the order for other clients",
                self.directory.path
            );
            return Err(BackendError::new(BackendErrorKind::Unsupported, message));
        }
        listing.check_no_foreign_node(&self.directory)
    }

    /// Deletes a new entry after a failed check.
    async fn roll_back_entry(&self, request: &Request<'_>, name: &NodeName) -> Result<(), BackendError> {
        let removed = request.write(cleanup::delete(request.client(), &self.directory, name)).await;
        removed.map_err(|error| request.write_error(error))?;
        self.connection.attempts.clear_status(name.attempt);
        Ok(())
    }

    /// Returns the entry from an earlier enqueue of the attempt, or `None` if there is certainly
    /// none.
    async fn recover_entry(
        &self,
        request: &Request<'_>,
        attempt: AttemptId,
        status: CreateStatus,
    ) -> Result<Option<PlacedEntry>, BackendError> {
        let client = request.client();
        if status == CreateStatus::Unknown {
            request.read(CatchUp::Quorum.send(client, &self.directory.path)).await?;
        }
        let listing = self.list(request).await?;
        let Some(name) = listing.name_of(attempt) else {
            self.connection.attempts.clear_status(attempt);
            return Ok(None);
        };
        let path = self.path_of(&name);
        match request.read(client.check_stat(&path)).await? {
            Some(stat) if stat.ephemeral_owner == self.connection.session_id() => {
                let order = order(&name, stat.czxid);
                self.connection.attempts.set_created(name, order)?;
                Ok(Some(PlacedEntry { name, order, listing: Some(listing), is_new_name: false }))
            }
            // The node belongs to another session, and would be deleted when that session ends.
            Some(_) => {
                let removed = request.write(cleanup::delete(request.client(), &self.directory, &name)).await;
                removed.map_err(|error| request.write_error(error))?;
                self.connection.attempts.clear_status(attempt);
                Ok(None)
            }
            None => {
                self.connection.attempts.clear_status(attempt);
                Ok(None)
            }
        }
    }

    /// Creates the entry and reads the queue. In a native directory, the transaction also counts
    /// the entries, and a single entry needs no listing. Otherwise a listing is pipelined.
    async fn create_entry(
        &self,
        request: &Request<'_>,
        entry: &NewEntry,
    ) -> Result<PlacedEntry, BackendError> {
        let client = request.client();
        let layout = self.directory.layout;
        let prefix = self.path_prefix(entry)?;
        let options = CreateMode::EphemeralSequential.with_acls(self.acl().for_nodes());
        loop {
            let counts = self.reader.can_count();
            // The client gets all requests here, before they are polled.
            let (created, listed) = self.connection.attempts.send_create(entry.attempt, || {
                request.set_indeterminate(true);
                let path = &self.directory.path;
                let value = &entry.value;
                let created = if counts {
                    CreatedEntry::create_and_count(client, path, None, &prefix, value, &options).left_future()
                } else {
                    let created = CreatedEntry::create(client, layout, &prefix, value, &options);
                    created.map_err(|error| (None, error)).right_future()
                };
                (created, OptionFuture::from((!counts).then(|| self.reader.list(client))))
            })?;

            let (created, listed) = join!(request.reply(created), listed);
            let (index, error) = match created {
                Ok(created) => return self.record_creation(created, listed).await,
                Err(failure) => failure,
            };

            match self.record_refusal(request, entry, error)? {
                // The directory was never created, or the server deleted the empty container.
                Error::NoNode if counts => {
                    if let Some(placed) = self.create_with_directory(request, entry).await? {
                        return Ok(placed);
                    }
                }
                Error::NoNode => request.create_queue_directory(&self.directory, self.acl()).await?,
                // No write permission on the directory.
                Error::NoAuth if counts && index == Some(1) => self.reader.disable_counting(),
                error => return Err(request.write_error(error)),
            }
        }
    }

    /// Creates a native directory and its first entry in a single transaction. Returns `None` if
    /// the entry needs a request of its own.
    async fn create_with_directory(
        &self,
        request: &Request<'_>,
        entry: &NewEntry,
    ) -> Result<Option<PlacedEntry>, BackendError> {
        if !self.reader.can_count() {
            return Ok(None);
        }

        let path = &self.directory.path;
        let prefix = self.path_prefix(entry)?;
        let of_directory = self.connection.create_options(self.directory.layout.directory_mode());
        let of_entry = self.connection.create_options(CreateMode::EphemeralSequential);
        loop {
            let created = self.connection.attempts.send_create(entry.attempt, || {
                request.set_indeterminate(true);
                let client = request.client();
                CreatedEntry::create_and_count(
                    client,
                    path,
                    Some(&of_directory),
                    &prefix,
                    &entry.value,
                    &of_entry,
                )
            })?;

            let error = match request.reply(created).await {
                Ok(created) => {
                    let placed = self.record_creation(created, None).await?;
                    return Ok(Some(PlacedEntry { is_new_name: true, ..placed }));
                }
                Err((_, error)) => error,
            };

            match self.record_refusal(request, entry, error)? {
                Error::NoNode => request.create_parents(path, CreateMode::Persistent).await?,
                Error::NodeExists => return Ok(None),
                // The server checks the rights first, so the directory may exist nonetheless.
                Error::NoAuth => {
                    self.reader.disable_counting();
                    return Ok(None);
                }
                error => return Err(request.write_error(error)),
            }
        }
    }

    /// Records a new entry, and reads the queue unless it is `listed` or the entry is alone.
    ///
    /// The request stays indeterminate: after a timeout, the caller must still find the entry.
    async fn record_creation(
        &self,
        created: CreatedEntry,
        listed: Option<Result<Arc<Listing>, Error>>,
    ) -> Result<PlacedEntry, BackendError> {
        let order = as_unsigned(created.zxid);
        self.connection.attempts.set_created(created.name, order)?;

        let listing = match (listed, created.listing_if_only_entry()) {
            (Some(listed), _) => listed,
            (None, Some(alone)) => Ok(Arc::new(alone)),
            // Concurrent enqueues share this listing.
            (None, None) => self.reader.list_shared().await,
        };
        Ok(PlacedEntry { name: created.name, order, listing: listing.ok(), is_new_name: false })
    }

    /// Records that a creation has had no effect, and returns the server's reason.
    ///
    /// # Errors
    /// `Indeterminate` if the entry may have been created.
    fn record_refusal(
        &self,
        request: &Request<'_>,
        entry: &NewEntry,
        error: Error,
    ) -> Result<Error, BackendError> {
        if !error::is_definite(&error) {
            return Err(request.write_error(error));
        }

        self.connection.attempts.clear_status(entry.attempt);
        request.set_indeterminate(false);
        Ok(error)
    }

    /// Returns the path of the entry's node, without the sequence.
    fn path_prefix(&self, entry: &NewEntry) -> Result<String, BackendError> {
        let name = self.directory.layout.name_prefix(entry.attempt, entry.mode)?;
        Ok(format!("{}/{name}", self.directory.path))
    }

    fn acl(&self) -> &AclPolicy {
        self.foreign_acl.get().unwrap_or(&self.connection.acl)
    }
}
