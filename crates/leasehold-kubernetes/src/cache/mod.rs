//! A session's copy of all sessions and entries, from a consistent listing and a single watch.
//!
//! # Implementation
//!
//! 1. The [`Cache::follow`] task is the only writer of the Leases in the [`State`]. It applies a
//!    listing, and then the events above the listing's revision. Unless the watch skips events,
//!    the state is therefore the server's state at some revision. No grant relies on that.
//! 2. Each new watch starts with a listing. This means that no history is needed, and that it is
//!    fine for the revision to go backwards after a restore.
//! 3. An operation only returns once the state has caught up with the server's reply. If that takes
//!    too long, the watch is replaced. Renewals are awaited in the same way, which detects a dead
//!    watch.
//! 4. Listings are numbered when they are sent. A caller waits for the next number, so it gets a
//!    state newer than its call, and concurrent callers share a request.
//! 5. A waiter registers with `changed` before it checks. A dropped waiter leaves at most a request
//!    for a listing.

mod register_events;
mod state;

use std::time::Duration;

use leasehold_core::backend::sync::Mutex;
use leasehold_core::backend::{BackendError, BackendErrorKind, Backoff};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout, timeout_at};

pub(crate) use self::register_events::MAX_PENDING_EVENTS;
use self::register_events::RegisterEvents;
pub(crate) use self::state::{SeenSession, State};
use crate::Result;
use crate::connection::{Api, Call, Event, Listing, Watch};
use crate::layout::Layout;
use crate::lease::Lease;

/// How long to wait for an event that the server must have sent.
const MAX_LAG: Duration = Duration::from_secs(1);

const FIRST_RETRY_DELAY: Duration = Duration::from_millis(10);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(1);

/// The reason why a watch is no longer followed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum WatchEnd {
    /// The watch or a listing failed, or the revision went backwards.
    Broken,
    /// A caller wants a new watch.
    Replaced,
}

#[derive(Default)]
struct Progress {
    /// The numbers of the most recently requested, sent and applied listings.
    wanted: u64,
    sent: u64,
    applied: u64,
    wants_new_watch: bool,
    /// The error of the last listing.
    failure: Option<BackendError>,
}

#[derive(Default)]
pub(crate) struct Cache {
    pub(crate) state: Mutex<State>,
    progress: Mutex<Progress>,
    listing_wanted: Notify,
    changed: Notify,
    pub(crate) reconnected: Notify,
    pub(crate) register_events: RegisterEvents,
}

impl Cache {
    pub(crate) fn revision(&self) -> u64 {
        self.state.lock().revision
    }

    pub(crate) fn entry(&self, name: &str) -> Option<Lease> {
        self.state.lock().owned.get(name).filter(|lease| lease.entry_record().is_some()).cloned()
    }

    /// Fails if the last listing was rejected with a permanent error.
    pub(crate) fn check_access(&self) -> Result<()> {
        match &self.progress.lock().failure {
            Some(error) if !error.is_transient() => Err(error.duplicate()),
            _ => Ok(()),
        }
    }

    pub(crate) async fn wait_until(&self, is_done: impl Fn() -> bool) {
        loop {
            let changed = self.changed.notified();
            if is_done() {
                return;
            }
            changed.await;
        }
    }

    /// Waits until the state shows a change that the server has made, or is newer than this call.
    pub(crate) async fn catch_up(&self, call: &Call<'_>, is_shown: impl Fn(&State) -> bool) -> Result<()> {
        let shown = || self.wait_until(|| is_shown(&self.state.lock()));
        let time_left = call.deadline() - Instant::now();
        let waited = timeout(MAX_LAG.min(time_left / 2), shown()).await;
        if waited.is_ok() {
            return Ok(());
        }

        tokio::select! {
            () = shown() => Ok(()),
            restarted = self.restart(call) => restarted,
        }
    }

    pub(crate) async fn wait_for_revision(&self, call: &Call<'_>, revision: u64) -> Result<()> {
        self.catch_up(call, |state| state.revision >= revision).await
    }

    /// Waits until the state no longer has the record of a deleted or withdrawn Lease.
    pub(crate) async fn wait_for_removal(&self, call: &Call<'_>, old: &Lease) -> Result<()> {
        let is_old = |lease: &Lease| {
            lease.uid == old.uid && (lease.entry_record().is_some() || lease.revision == old.revision)
        };
        let is_shown = |state: &State| {
            let is_left =
                state.sessions.contains_key(&old.name) || state.owned.get(&old.name).is_some_and(is_old);
            state.revision > old.revision && !is_left
        };

        self.catch_up(call, is_shown).await
    }

    /// Fetches a new listing and replaces the watch.
    pub(crate) async fn restart(&self, call: &Call<'_>) -> Result<()> {
        self.progress.lock().wants_new_watch = true;
        self.refresh(call).await
    }

    /// Fetches a new listing.
    pub(crate) async fn refresh(&self, call: &Call<'_>) -> Result<()> {
        let number = {
            let mut progress = self.progress.lock();
            progress.wanted = progress.sent + 1;
            progress.wanted
        };
        self.listing_wanted.notify_one();

        let is_applied = || self.progress.lock().applied >= number;
        let is_settled = || is_applied() || self.check_access().is_err();
        let _ = timeout_at(call.deadline(), self.wait_until(is_settled)).await;
        if is_applied() {
            return Ok(());
        }

        let failure = self.progress.lock().failure.as_ref().map(BackendError::duplicate);
        Err(failure
            .unwrap_or_else(|| call.error(BackendErrorKind::Unavailable, "listing the Leases timed out")))
    }

    /// Lists the Leases and opens a watch from that revision.
    pub(crate) async fn open(&self, call: &Call<'_>, layout: &Layout) -> Result<Watch> {
        self.list(call, layout).await?;

        self.progress.lock().wants_new_watch = false;
        self.state.lock().register_signals.send_all();
        self.register_events.close_all();

        call.watch(&layout.select_all(), self.revision()).await
    }

    async fn list(&self, call: &Call<'_>, layout: &Layout) -> Result<()> {
        self.progress.lock().sent += 1;
        let reply = call.list(&layout.select_all_but_registers(), 0, "").await;
        let listed = match reply {
            Ok(listing) => self.load(layout, listing),
            Err(error) => Err(error),
        };

        self.progress.lock().failure = listed.as_ref().err().map(BackendError::duplicate);
        if self.check_access().is_err() {
            self.state.lock().queue_signals.send_all();
        }
        self.changed.notify_waiters();
        listed
    }

    fn load(&self, layout: &Layout, listing: Listing) -> Result<()> {
        let leases = layout.decode_all(listing.objects)?;
        self.state.lock().load(listing.revision, leases, listing.server_time);

        let mut progress = self.progress.lock();
        progress.applied = progress.sent;
        Ok(())
    }

    /// Updates the state until the future is dropped.
    pub(crate) async fn follow(&self, api: &Api, layout: &Layout, first: Option<Watch>, renew_now: &Notify) {
        let new_backoff = || Backoff::new(FIRST_RETRY_DELAY, MAX_RETRY_DELAY);
        let mut watch = first;
        let mut backoff = new_backoff();

        loop {
            let begun = Instant::now();
            let mut is_broken = true;
            if let Some(watch) = watch {
                let end = self.follow_watch(api, layout, watch).await;
                is_broken = end == WatchEnd::Broken;
                if is_broken {
                    renew_now.notify_one();
                }
            }

            if begun.elapsed() > MAX_RETRY_DELAY {
                backoff = new_backoff();
            }
            if is_broken {
                sleep(backoff.next_delay()).await;
            }

            watch = self.open(&api.internal_call("watching the Leases"), layout).await.ok();
            if is_broken && watch.is_some() {
                self.reconnected.notify_one();
            }
        }
    }

    /// Applies events from `watch`, and fetches a listing whenever a caller requests one.
    async fn follow_watch(&self, api: &Api, layout: &Layout, mut watch: Watch) -> WatchEnd {
        loop {
            let Progress { wanted, sent, wants_new_watch, .. } = *self.progress.lock();
            if wants_new_watch {
                return WatchEnd::Replaced;
            }

            if wanted > sent {
                let before = self.revision();
                let listed = self.list(&api.internal_call("listing the Leases"), layout).await;
                if listed.is_err() || self.revision() < before {
                    return WatchEnd::Broken;
                }
            }

            tokio::select! {
                biased;
                events = watch.next() => {
                    let Some(events) = events else { return WatchEnd::Broken };
                    let applied = self.apply(layout, events);
                    if applied.is_err() {
                        return WatchEnd::Broken;
                    }
                }
                () = self.listing_wanted.notified() => {}
            }
        }
    }

    fn apply(&self, layout: &Layout, events: Vec<Event>) -> Result<()> {
        for event in events {
            let (Event::Modified(object) | Event::Deleted(object)) = &event;
            let register = Layout::register_path(&object.metadata);
            let lease = match event {
                Event::Modified(object) => layout.decode(object)?,
                Event::Deleted(object) => Lease { is_deleted: true, ..layout.decode(object)? },
            };

            if let Some(register) = register
                && lease.is_worth_reading()
            {
                self.register_events.send(&register);
            }
            self.state.lock().apply(lease);
        }

        self.changed.notify_waiters();
        Ok(())
    }
}
