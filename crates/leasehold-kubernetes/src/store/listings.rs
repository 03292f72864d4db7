//! The listings that decide grants. The cache can't, because a watch may skip events, as it does
//! after a restore of etcd or behind a faulty proxy.
//!
//! # Implementation
//!
//! 1. An enqueue lists its queue after creating its entry, so the listing has every entry ahead. If
//!    these admit the entry, it is granted without another request.
//! 2. Any other entry waits until the cache admits it, and is then confirmed by a second listing.
//!    This catches a waiter that has missed its own removal.
//! 3. An enqueue only returns once the cache agrees with its listing about the entries ahead, so a
//!    waiter watches the right predecessor. Before the listing is sent, the cache has reached the
//!    new entry. If it lacked a listed entry at that point, it has missed an event and is reloaded.
//! 4. A session lists each queue one call at a time. A caller takes a number first, and reuses a
//!    listing that was sent under a later number, so a burst of enqueues shares a few requests. If
//!    a caller fails or is dropped during its request, the next one sends its own.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use leasehold_core::backend::sync::Mutex;
use leasehold_core::backend::{AttemptId, BackendErrorKind, Contenders, KeyPath};
use tokio::time::timeout_at;

use super::session::LeaseSession;
use crate::Result;
use crate::cache::State;
use crate::connection::Call;
use crate::lease::{Lease, contenders};

#[derive(Default)]
pub(super) struct Listings {
    next_number: AtomicU64,
    /// The latest listing of each queue that has callers.
    latest: Mutex<HashMap<KeyPath, Weak<Turn>>>,
    /// The attempts that were admitted by their enqueue's listing, until they are granted or
    /// withdrawn.
    pub(super) admitted: Mutex<HashSet<AttemptId>>,
}

type Turn = tokio::sync::Mutex<NumberedListing>;

#[derive(Default)]
struct NumberedListing {
    number: u64,
    entries: Arc<[Lease]>,
}

impl Listings {
    fn take_number(&self) -> u64 {
        self.next_number.fetch_add(1, Ordering::SeqCst)
    }

    fn turn_of(&self, queue: &KeyPath) -> Arc<Turn> {
        let mut latest = self.latest.lock();
        if let Some(turn) = latest.get(queue).and_then(Weak::upgrade) {
            return turn;
        }

        let turn = Arc::default();
        latest.retain(|_, turn| turn.strong_count() > 0);
        latest.insert(queue.clone(), Arc::downgrade(&turn));
        turn
    }
}

impl LeaseSession {
    /// Lists a queue for the enqueue of the entry at `order`, which the cache must have reached.
    pub(super) async fn list_for_enqueue(
        &self,
        call: &Call<'_>,
        queue: &KeyPath,
        order: u64,
    ) -> Result<Arc<[Lease]>> {
        let is_ahead_or_own = |lease: &&Lease| lease.contender().is_some_and(|entry| entry.position <= order);
        let known: HashSet<_> =
            self.cache.state.lock().entries(queue.as_str()).map(|lease| lease.uid.clone()).collect();

        let listed = self.list_entries(call, queue).await?;

        let has_missed_entry = listed.iter().filter(is_ahead_or_own).any(|lease| !known.contains(&lease.uid));
        if has_missed_entry {
            self.cache.restart(call).await?;
            return Ok(listed);
        }

        let revisions: HashMap<_, _> = listed.iter().map(|lease| (&lease.uid, lease.revision)).collect();
        let is_current = |cached: &Lease| revisions.get(&cached.uid).is_some_and(|at| cached.revision >= *at);
        let agrees = |state: &State| state.entries(queue.as_str()).filter(is_ahead_or_own).all(is_current);
        self.cache.catch_up(call, agrees).await?;
        Ok(listed)
    }

    /// Lists a queue in which the cache has admitted a waiter.
    pub(super) async fn list_for_grant(&self, queue: &KeyPath) -> Result<Contenders> {
        let call = self.call("confirming a grant")?;
        let listed = self.list_entries(&call, queue).await?;

        self.check_alive(&self.cache.state.lock(), call.what)?;
        Ok(contenders(listed.iter()))
    }

    /// Returns the entries of a queue, from a listing that was sent after this call began.
    async fn list_entries(&self, call: &Call<'_>, queue: &KeyPath) -> Result<Arc<[Lease]>> {
        let own_number = self.listings.take_number();
        let turn = self.listings.turn_of(queue);
        let Ok(mut latest) = timeout_at(call.deadline(), turn.lock()).await else {
            return Err(call.error(BackendErrorKind::Unavailable, "listing the queue timed out"));
        };

        if latest.number <= own_number {
            let number = self.listings.take_number();
            let mut leases = self.list(call, &self.layout.select_queue(queue)).await?;
            leases.retain(|lease| lease.entry_record().is_some());
            *latest = NumberedListing { number, entries: leases.into() };
        }
        Ok(Arc::clone(&latest.entries))
    }
}
