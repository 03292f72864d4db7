//! The removal of dead sessions by a new session, for a namespace without long-lived sessions.
//!
//! # Implementation
//!
//! 1. A short-lived process cannot [observe](super::expiry) a session for a TTL. But a session
//!    without entries has no deadline to wait for, if it can get no further grant.
//! 2. So an overdue session without entries first gets a *mark*. Its owner sees the mark before any
//!    later entry, and takes the mark for the end of the session.
//! 3. A later listing shows every earlier entry. If there is none, the Lease is deleted, unless a
//!    renewal has removed the mark. So a wrong clock can end an idle session, but no hold early.
//! 4. Under a full quota, no session can open and observe. So the backend remembers the sessions
//!    between its tries, and deletes a session that has kept its revision for its TTL.
//! 5. A dropped future leaves at most marks, and the next opening continues from there.

use std::collections::{HashMap, HashSet};
use std::time::{Duration, SystemTime};

use futures_util::future::try_join_all;
use leasehold_core::backend::sync::Mutex;
use tokio::time::Instant;

use super::session::LeaseSession;
use crate::Result;
use crate::connection::{Call, MAX_CALLS};
use crate::lease::{Lease, Record};

/// The bit of the mark in the number of a renewal. So no record of a session occurs twice.
const MARK: u64 = 1 << 63;

/// The most sessions that an opening removes.
const MAX_REMOVALS: usize = 64;

/// The time at which a backend first saw each session, by uid and revision.
pub(crate) type FirstSeen = Mutex<HashMap<(String, u64), Instant>>;

/// The sessions of a listing that an opening may remove.
#[derive(Default)]
struct Leftovers<'a> {
    /// The sessions that have kept their revision for their TTL.
    expired: Vec<&'a Lease>,
    /// The overdue or marked sessions without entries, each with the record that marks it.
    idle: Vec<(&'a Lease, Record)>,
}

pub(super) fn is_marked(lease: &Lease) -> bool {
    matches!(lease.record, Some(Record::Session { renewal, .. }) if renewal & MARK != 0)
}

impl LeaseSession {
    /// Returns `true` if the cache shows a session that [`Self::remove_leftovers`] may remove.
    pub(super) fn has_leftovers(&self) -> bool {
        let state = self.cache.state.lock();
        let now = Instant::now();

        let owners = owners(state.owned.values());
        let mut idle = state.sessions.values().filter(|seen| !owners.contains(&seen.lease.name));
        idle.any(|seen| seen.overdue_at <= now || is_marked(&seen.lease))
    }

    pub(super) async fn remove_leftovers(&self, call: &Call<'_>) -> Result<()> {
        let selector = self.layout.select_all_but_registers();
        let listing = call.list(&selector, 0, "").await?;
        let leases = self.layout.decode_all(listing.objects)?;
        let Leftovers { mut expired, mut idle } = self.observe_sessions(&leases, listing.server_time);

        expired.truncate(MAX_CALLS);
        delete_all(call, expired).await?;

        idle.truncate(MAX_REMOVALS);
        for batch in idle.chunks(MAX_CALLS) {
            let mut marks = Vec::new();
            for (lease, record) in batch {
                let body = self.layout.encode(&lease.name, record)?;
                marks.push(call.replace(lease, body));
            }
            let replies = try_join_all(marks).await?;
            let marked = self.layout.decode_all(replies.into_iter().flatten())?;

            let later = self.list(call, &selector).await?;
            let busy = owners(&later);
            let still_idle =
                marked.iter().filter(|lease| is_marked(lease) && !busy.contains(&lease.name)).collect();
            delete_all(call, still_idle).await?;

            // Another process is doing the same.
            if marked.len() < batch.len() {
                break;
            }
        }
        Ok(())
    }

    /// Notes when each listed session was first seen, and picks the leftovers among them.
    fn observe_sessions<'a>(&self, leases: &'a [Lease], server_time: Option<SystemTime>) -> Leftovers<'a> {
        let mut leftovers = Leftovers::default();
        let busy = owners(leases);

        let mut first_seen = self.first_seen.lock();
        let earlier = std::mem::take(&mut *first_seen);
        for lease in leases {
            let Some(Record::Session { ttl_ms, renewal }) = lease.record else { continue };

            let key = (lease.uid.clone(), lease.revision);
            let since = earlier.get(&key).copied().unwrap_or_else(Instant::now);
            first_seen.insert(key, since);

            let ttl = Duration::from_millis(ttl_ms);
            let looks_dead = lease.is_older_than(ttl, server_time) || is_marked(lease);
            let is_own = lease.name == self.layout.session;
            if since.elapsed() >= ttl {
                leftovers.expired.push(lease);
            } else if looks_dead && !is_own && !busy.contains(&lease.name) {
                leftovers.idle.push((lease, Record::Session { ttl_ms, renewal: renewal | MARK }));
            }
        }
        leftovers
    }
}

fn owners<'a>(leases: impl IntoIterator<Item = &'a Lease>) -> HashSet<&'a String> {
    leases.into_iter().filter_map(|lease| lease.owner.as_ref()).collect()
}

async fn delete_all(call: &Call<'_>, leases: Vec<&Lease>) -> Result<()> {
    try_join_all(leases.into_iter().map(|lease| call.delete(lease))).await.map(drop)
}
