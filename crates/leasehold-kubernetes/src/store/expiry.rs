//! The removal of dead sessions. Kubernetes never ends a Lease, so the living sessions do.
//!
//! # Implementation
//!
//! 1. A session *expires* for an observer that has seen no renewal of its Lease for the TTL
//!    in that Lease, on the observer's monotonic clock.
//! 2. The observer deletes the Lease with the last seen revision as a precondition. If that
//!    succeeds, each acknowledged renewal was sent before the observer began to count. So the
//!    owner's local deadline has passed, even if the observer's cache was stale.
//! 3. An entry counts until it is deleted. Any session deletes it after a read has shown that its
//!    session has ended. So a dropped sweep leaves only work for the next sweep.
//! 4. A session is *overdue* if the server's wall clock suggests its death. That never ends a
//!    hold. It makes a try wait for the expiry, instead of reporting a busy lock.
//! 5. Only the sessions that await an expiry sweep on time. The rest sweep three times per TTL, so
//!    few sessions send the same deletions.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use leasehold_core::backend::{Contenders, KeyPath, Mode};
use tokio::time::{Instant, timeout};

use super::session::LeaseSession;
use crate::Result;
use crate::cache::SeenSession;
use crate::connection::{Call, MAX_CALLS};
use crate::lease::Lease;

const WHAT: &str = "removal of a session";

/// The number of overdue sessions with entries above which every try waits for their expiry.
/// Otherwise short-lived processes that die with unique locks would fill the namespace.
const MAX_OVERDUE_SESSIONS: usize = 100;

/// Runs all steps, even if some fail.
async fn run_all(steps: Vec<impl Future<Output = Result<()>>>) -> Result<()> {
    stream::iter(steps).buffer_unordered(MAX_CALLS).collect::<Vec<_>>().await.into_iter().collect()
}

/// Removes the newest entries first, so observers seldom take a dead waiter for the holder.
pub(super) async fn remove_all<F>(mut leases: Vec<Lease>, remove: impl Fn(Lease) -> F) -> Result<()>
where
    F: Future<Output = Result<()>>,
{
    leases.sort_by_key(|lease| Reverse(lease.contender().map(|entry| entry.position)));
    run_all(leases.into_iter().map(remove).collect()).await
}

impl LeaseSession {
    /// Removes the expired sessions, and the Leases of ended sessions. Usually sends no request.
    pub(super) async fn sweep(&self) -> Result<()> {
        let _sweeping = self.sweeping.lock().await;
        let expired = {
            let state = self.cache.state.lock();
            let now = Instant::now();
            let expired = state.sessions.values().filter(|seen| seen.expires_at <= now);
            let expired = expired.map(|seen| &seen.lease).filter(|lease| lease.name != self.layout.session);
            expired
                .chain(state.owned.values().filter(|lease| state.returned.contains(&lease.uid)))
                .cloned()
                .collect()
        };
        let removed = remove_all(expired, |lease| self.remove(lease)).await;
        let mut left = HashMap::<_, Vec<_>>::new();
        {
            let state = self.cache.state.lock();
            for lease in state
                .owned
                .values()
                .filter(|lease| state.owner_of(lease).is_none() && !state.returned.contains(&lease.uid))
            {
                left.entry(lease.owner.clone().unwrap_or_default()).or_default().push(lease.clone());
            }
        }
        let removals = left.into_iter().map(|(owner, leases)| self.remove_if_ended(owner, leases)).collect();
        run_all(removals).await.and(removed)
    }

    /// Sweeps before a read. After a failure, the read shows the remaining entries.
    pub(super) async fn sweep_during(&self, call: &Call<'_>) {
        let _ = timeout((call.deadline() - Instant::now()) / 2, Box::pin(self.sweep())).await;
    }

    async fn remove_if_ended(&self, owner: String, leases: Vec<Lease>) -> Result<()> {
        let call = self.api.upkeep(WHAT);
        match self.get(&call, &owner).await? {
            // The watch has skipped the session.
            Some(session) if session.is_session() => return self.cache.restart(&call).await,
            // A renewal would repair a damaged session, so its Lease goes first.
            Some(damaged) if !damaged.is_deleted && !call.delete(&damaged).await? => return Ok(()),
            _ => {}
        }
        remove_all(leases, |lease| self.remove(lease)).await
    }

    /// Deletes a Lease unless it has changed, and waits until the cache shows either outcome.
    async fn remove(&self, old: Lease) -> Result<()> {
        let call = self.api.upkeep(WHAT);
        call.delete(&old).await?;
        self.cache
            .catch_up(&call, |state| {
                let cached =
                    state.sessions.get(&old.name).map(|seen| &seen.lease).or(state.owned.get(&old.name));
                cached.is_none_or(|cached| cached.revision != old.revision)
            })
            .await
    }

    /// Returns the time until the next expiry that this session may await.
    pub(super) fn next_expiry(&self) -> Option<Duration> {
        let state = self.cache.state.lock();
        let now = Instant::now();
        let watched = state.queues.keys().filter(|queue| state.queue_signals.is_watched(queue));
        let awaited =
            watched.flat_map(|queue| state.entries(queue)).filter_map(|lease| state.owner_of(lease));
        let aged = state.sessions.values().filter(|seen| seen.overdue_at < seen.expires_at);
        let others = awaited.chain(aged).filter(|seen| seen.lease.name != self.layout.session);
        others.map(|seen| seen.expires_at - now).min()
    }

    pub(super) fn pending_expiry(&self, queue: &KeyPath, mode: Mode) -> Option<Duration> {
        let state = self.cache.state.lock();
        let now = Instant::now();
        // Behind a broken watch, all sessions look dead. Then a try must fail in time.
        state.sessions.get(&self.layout.session).filter(|own| own.expires_at > now + self.ttl / 3)?;
        let is_overdue =
            |seen: &&SeenSession| seen.overdue_at <= now && seen.lease.name != self.layout.session;
        let owned =
            || state.entries(queue.as_str()).filter_map(|lease| Some((lease, state.owner_of(lease)?)));
        let is_free =
            || owned().filter_map(|(lease, _)| lease.contender()).collect::<Contenders>().admits(mode);
        let blocked_until =
            owned().map(|(_, owner)| owner).filter(is_overdue).map(|seen| seen.expires_at).max();
        let expiries = || {
            let has_entry = |seen: &&SeenSession| {
                state.owned.values().any(|lease| lease.owner.as_ref() == Some(&seen.lease.name))
            };
            let all =
                state.sessions.values().filter(is_overdue).filter(has_entry).map(|seen| seen.expires_at);
            all.filter(|at| *at <= now + self.ttl)
        };
        let crowded_until = expiries().nth(MAX_OVERDUE_SESSIONS).and_then(|_| expiries().max());
        blocked_until.filter(|_| !is_free()).max(crowded_until).map(|at| at - now)
    }
}
