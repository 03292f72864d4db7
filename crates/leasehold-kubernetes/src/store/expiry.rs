//! The removal of dead sessions. Kubernetes never expires a Lease, so the live sessions have to.
//!
//! # Implementation
//!
//! 1. An observer considers a session *expired* once it has seen no renewal for the TTL stored in
//!    the session's Lease, as measured on its own monotonic clock.
//! 2. The observer deletes the Lease with the last seen revision as a precondition. If that
//!    succeeds, each acknowledged renewal was sent before the observer began to count. The owner's
//!    local deadline has therefore passed, even if the observer's cache was stale.
//! 3. An entry remains in effect until it is deleted. Any session can delete it once a read shows
//!    that the owning session has ended, so a cancelled sweep merely leaves work for the next one.
//! 4. A session is *overdue* if the server's wall clock suggests that it has died. Being overdue
//!    never costs a session its locks, but it makes non-blocking attempts wait for the session to
//!    expire instead of reporting the lock as busy.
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
use crate::cache::{SeenSession, State};
use crate::connection::{Call, MAX_CALLS};
use crate::lease::Lease;

const WHAT: &str = "removing a session";

/// If more than this many overdue sessions have entries, every non-blocking attempt waits for them
/// to expire. Otherwise, short-lived processes that die holding unique locks would fill the
/// namespace.
const MAX_OVERDUE_SESSIONS: usize = 100;

/// Runs all steps, even if some fail.
async fn run_all(steps: Vec<impl Future<Output = Result<()>>>) -> Result<()> {
    let results: Vec<_> = stream::iter(steps).buffer_unordered(MAX_CALLS).collect().await;
    results.into_iter().collect()
}

/// Removes the newest entries first, so that observers rarely mistake a dead waiter for the holder.
pub(super) async fn remove_all<F>(mut leases: Vec<Lease>, remove: impl Fn(Lease) -> F) -> Result<()>
where
    F: Future<Output = Result<()>>,
{
    leases.sort_by_key(|lease| Reverse(lease.contender().map(|entry| entry.position)));
    run_all(leases.into_iter().map(remove).collect()).await
}

impl LeaseSession {
    /// Removes expired sessions and the Leases of sessions that have ended. This usually doesn't
    /// involve any requests.
    pub(super) async fn sweep(&self) -> Result<()> {
        let _sweeping = self.sweeping.lock().await;

        let due = self.expired_and_reappeared();
        let removed = remove_all(due, |lease| self.remove(lease)).await;

        let orphans = self.orphans_by_owner();
        let removals =
            orphans.into_iter().map(|(owner, leases)| self.remove_if_ended(owner, leases)).collect();
        run_all(removals).await?;
        removed
    }

    /// Returns the other sessions that have expired, and the entries that came back after an edit.
    fn expired_and_reappeared(&self) -> Vec<Lease> {
        let state = self.cache.state.lock();
        let now = Instant::now();

        let expired = state.sessions.values().filter(|seen| seen.expires_at <= now);
        let expired = expired.map(|seen| &seen.lease).filter(|lease| lease.name != self.layout.session);
        let reappeared = state.owned.values().filter(|lease| state.reappeared.contains(&lease.uid));
        expired.chain(reappeared).cloned().collect()
    }

    /// Returns the Leases whose session is missing from the cache, by the name of that session.
    fn orphans_by_owner(&self) -> HashMap<String, Vec<Lease>> {
        let mut orphans = HashMap::<_, Vec<_>>::new();
        let state = self.cache.state.lock();
        for lease in state.owned.values() {
            if state.owner_of(lease).is_none() && !state.reappeared.contains(&lease.uid) {
                let owner = lease.owner.clone().unwrap_or_default();
                orphans.entry(owner).or_default().push(lease.clone());
            }
        }
        orphans
    }

    /// Sweeps before a read. If the sweep fails, the read includes the entries that weren't
    /// removed.
    pub(super) async fn sweep_during(&self, call: &Call<'_>) {
        let time_left = call.deadline() - Instant::now();
        let _ = timeout(time_left / 2, Box::pin(self.sweep())).await;
    }

    async fn remove_if_ended(&self, owner: String, leases: Vec<Lease>) -> Result<()> {
        let call = self.api.internal_call(WHAT);
        match self.get(&call, &owner).await? {
            // The watch has skipped the session.
            Some(session) if session.is_session() => return self.cache.restart(&call).await,
            // A renewal would repair a damaged session, so delete the session's Lease first.
            Some(damaged) if !damaged.is_deleted => {
                let is_deleted = call.delete(&damaged).await?;
                if !is_deleted {
                    return Ok(());
                }
            }
            _ => {}
        }

        remove_all(leases, |lease| self.remove(lease)).await
    }

    /// Deletes a Lease unless it has changed, and waits until the cache shows either outcome.
    async fn remove(&self, old: Lease) -> Result<()> {
        let call = self.api.internal_call(WHAT);
        call.delete(&old).await?;

        let is_shown = |state: &State| {
            let cached = match state.sessions.get(&old.name) {
                Some(seen) => Some(&seen.lease),
                None => state.owned.get(&old.name),
            };
            cached.is_none_or(|cached| cached.revision != old.revision)
        };
        self.cache.catch_up(&call, is_shown).await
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

        // If the watch is broken, all sessions look dead, but a non-blocking attempt must still
        // fail in time.
        let own = state.sessions.get(&self.layout.session)?;
        if own.expires_at <= now + self.ttl / 3 {
            return None;
        }

        let blocked_until = self.blocked_until(&state, queue, mode, now);
        let overdue_backlog_until = self.overdue_backlog_until(&state, now);
        let last_expiry = blocked_until.max(overdue_backlog_until)?;
        Some(last_expiry - now)
    }

    /// Returns when the last overdue session in a queue will expire, unless the queue admits `mode`
    /// anyway.
    fn blocked_until(&self, state: &State, queue: &KeyPath, mode: Mode, now: Instant) -> Option<Instant> {
        let owners = state.entries(queue.as_str()).filter_map(|lease| state.owner_of(lease));
        let overdue = owners.filter(|seen| self.is_overdue(seen, now));
        let last_expiry = overdue.map(|seen| seen.expires_at).max()?;

        let owned = state.entries(queue.as_str()).filter(|lease| state.owner_of(lease).is_some());
        let contenders: Contenders = owned.filter_map(Lease::contender).collect();
        if contenders.admits(mode) { None } else { Some(last_expiry) }
    }

    /// If too many overdue sessions have entries, returns when the last of them will expire.
    /// Ignores those that expire more than this session's TTL from now.
    fn overdue_backlog_until(&self, state: &State, now: Instant) -> Option<Instant> {
        let has_entry = |seen: &SeenSession| {
            state.owned.values().any(|lease| lease.owner.as_ref() == Some(&seen.lease.name))
        };
        let overdue = state.sessions.values().filter(|seen| self.is_overdue(seen, now) && has_entry(seen));
        let expiries = overdue.map(|seen| seen.expires_at).filter(|at| *at <= now + self.ttl);

        let is_crowded = expiries.clone().nth(MAX_OVERDUE_SESSIONS).is_some();
        if is_crowded { expiries.max() } else { None }
    }

    /// A session never considers itself overdue.
    fn is_overdue(&self, seen: &SeenSession, now: Instant) -> bool {
        seen.overdue_at <= now && seen.lease.name != self.layout.session
    }
}
