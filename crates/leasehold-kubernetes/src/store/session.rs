//! A session: its Lease, its renewals and its task.
//!
//! # Implementation
//!
//! 1. A session is alive for as long as its Lease has a valid record. Session names are never
//!    reused.
//! 2. A renewal is a patch containing the uid and a new number, so it always changes the revision.
//!    Renewals can be applied in any order and don't conflict with labels added by other programs.
//! 3. A renewal can repair a damaged record, which is why other sessions delete a damaged session
//!    before its entries, with a precondition.
//! 4. `close` deletes the entries first, so other sessions have nothing to remove. If it is
//!    cancelled, or a create request arrives late, they [remove the rest](super::expiry).

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use leasehold_core::backend::store::NewSession;
use leasehold_core::backend::sync::Mutex;
use leasehold_core::backend::{BackendError, BackendErrorKind, SessionOptions};
use serde_json::Value;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::expiry::remove_all;
use super::leftovers::{FirstSeen, is_marked};
use super::listings::Listings;
use crate::Result;
use crate::cache::{Cache, State};
use crate::connection::{Api, Call, Watch};
use crate::layout::Layout;
use crate::lease::{Lease, Object, Record};

pub(super) struct LeaseSession {
    pub(super) api: Api,
    pub(super) layout: Layout,
    pub(super) cache: Cache,
    pub(super) listings: Listings,
    pub(super) ttl: Duration,
    /// Prevents this session's sweeps from sending duplicate requests.
    pub(super) sweeping: tokio::sync::Mutex<()>,
    pub(super) first_seen: Arc<FirstSeen>,
    open_deadline: Instant,
    uid: OnceLock<String>,
    renewals: AtomicU64,
    /// The revision of the cache before the last renewal, and the revision of that renewal.
    renewed: watch::Sender<(u64, u64)>,
    renew_now: Arc<Notify>,
    /// The initial watch, which `open` hands over to the task.
    first_watch: Mutex<Option<Watch>>,
}

impl LeaseSession {
    pub(super) fn new(
        api: Api,
        first_seen: Arc<FirstSeen>,
        options: &SessionOptions,
        new: NewSession,
    ) -> Self {
        Self {
            api,
            first_seen,
            layout: Layout::new(&options.namespace, &new.id),
            cache: Cache::default(),
            listings: Listings::default(),
            ttl: new.ttl,
            sweeping: Default::default(),
            // Time out before the core does, so the error names the server.
            open_deadline: Instant::now() + options.connect_timeout * 19 / 20,
            uid: OnceLock::new(),
            renewals: AtomicU64::new(0),
            renewed: watch::Sender::default(),
            renew_now: new.renew_now,
            first_watch: Mutex::default(),
        }
    }

    pub(super) fn check_alive(&self, state: &State, what: &str) -> Result<()> {
        match state.sessions.get(&self.layout.session) {
            Some(own) if Some(&own.lease.uid) == self.uid.get() && !is_marked(&own.lease) => Ok(()),
            _ => Err(BackendError::session_ended(what)),
        }
    }

    /// Starts a call, unless the session is known to have ended.
    pub(super) fn call(&self, what: &'static str) -> Result<Call<'_>> {
        let call = self.api.call(what);
        self.check_alive(&self.cache.state.lock(), what)?;
        Ok(call)
    }

    pub(super) async fn get(&self, call: &Call<'_>, name: &str) -> Result<Option<Lease>> {
        let reply = call.get(name).await?;
        self.decode(reply)
    }

    pub(super) async fn list(&self, call: &Call<'_>, selector: &str) -> Result<Vec<Lease>> {
        let listing = call.list(selector, 0, "").await?;
        self.layout.decode_all(listing.objects)
    }

    /// Replaces `old` with `new`, or creates `new` if `old` is `None`. Returns `None` if the server
    /// no longer matches `old`.
    pub(super) async fn put(
        &self,
        call: &Call<'_>,
        old: Option<&Lease>,
        new: Value,
    ) -> Result<Option<Lease>> {
        let written = match old {
            Some(old) => call.replace(old, new).await?,
            None => call.create(&new).await?,
        };
        let Some(lease) = self.decode(written)? else { return Ok(None) };

        if lease.record.is_none() {
            let _ = call.delete(&lease).await;
            let kind = BackendErrorKind::InvalidConfig;
            let error = call.error(kind, "the server has changed the labels or annotations of a Lease");
            return Err(error.with_remedy(kind, "exempt this namespace from mutating webhooks"));
        }

        Ok(Some(lease))
    }

    pub(super) fn decode(&self, reply: Option<Object>) -> Result<Option<Lease>> {
        reply.map(|object| self.layout.decode(object)).transpose()
    }

    fn next_record(&self) -> Record {
        Record::Session {
            ttl_ms: self.ttl.as_millis() as u64,
            renewal: self.renewals.fetch_add(1, Ordering::Relaxed),
        }
    }

    fn open_call(&self) -> Call<'_> {
        self.api.internal_call_within("opening a session", self.open_deadline - Instant::now())
    }

    /// Tries the verbs that opening a session does not use. Without them, a lock could not be
    /// released.
    pub(super) async fn check_permissions(&self) -> Result<()> {
        let call = self.open_call();
        call.probe("patch").await?;
        call.probe("delete").await
    }

    pub(super) async fn open(&self) -> Result<()> {
        let call = self.open_call();
        let body = self.layout.encode(&self.layout.session, &self.next_record())?;
        let created = self.put(&call, None, body).await;
        if created.as_ref().is_err_and(|error| error.message().contains("quota: ")) {
            // The next attempt may find room.
            let _ = Box::pin(self.remove_leftovers(&call)).await;
        }

        let lease = created?.ok_or_else(|| call.error(BackendErrorKind::Unavailable, "the name is taken"))?;
        let _ = self.uid.set(lease.uid);

        let watch = self.cache.open(&call, &self.layout).await;
        if watch.is_err() {
            let _ = call.delete_named(&lease.name).await;
        }
        *self.first_watch.lock() = Some(watch?);

        if self.has_leftovers() {
            // Keep this short, because no renewals are sent in the meantime.
            let time_left = self.open_deadline - Instant::now();
            let timeout = (time_left / 3).min(self.ttl / 6);
            let cleanup = self.api.internal_call_within(call.what, timeout);
            let _ = Box::pin(self.remove_leftovers(&cleanup)).await;
        }
        Ok(())
    }

    pub(super) async fn renew(&self) -> Result<()> {
        let call = self.api.renewal(self.ttl);
        let record = self.next_record();
        let before = self.cache.revision();
        self.check_alive(&self.cache.state.lock(), call.what)?;

        let mut patch = self.layout.encode(&self.layout.session, &record)?;
        patch["metadata"]["uid"] = self.uid.get().cloned().into();
        let reply = call.patch(&self.layout.session, &patch).await?;

        match self.decode(reply)? {
            Some(lease) if lease.record == Some(record) => {
                self.renewed.send_replace((before, lease.revision));
                Ok(())
            }
            _ => Err(BackendError::session_ended(call.what)),
        }
    }

    pub(super) async fn close(&self) -> Result<()> {
        let call = &self.api.internal_call("closing the session");
        let mut owned = self.list(call, &self.layout.select_owned()).await?;
        owned.retain(|lease| lease.owner.is_some());

        remove_all(owned, |lease| async move { call.delete_named(&lease.name).await }).await?;
        call.delete_named(&self.layout.session).await
    }

    /// Runs the session's task until the future is dropped.
    pub(super) async fn serve(&self) {
        let first_watch = self.first_watch.lock().take();
        let report_end = async {
            let has_ended = || self.check_alive(&self.cache.state.lock(), "").is_err();
            self.cache.wait_until(has_ended).await;
            self.renew_now.notify_one();
        };
        let follow = self.cache.follow(&self.api, &self.layout, first_watch, &self.renew_now);

        tokio::join!(follow, self.check_watch(), self.show_holders(), report_end);
    }

    /// Replaces the watch if it fails to report a renewal, or if the revisions have gone backwards.
    async fn check_watch(&self) {
        let mut renewals = self.renewed.subscribe();
        while renewals.changed().await.is_ok() {
            let (before, revision) = *renewals.borrow_and_update();
            let call = self.api.internal_call("checking the watch");

            // After an error, the cache keeps trying.
            let _ = if revision > before {
                self.cache.wait_for_revision(&call, revision).await
            } else {
                self.cache.restart(&call).await
            };
        }
    }
}
