//! Removes dead sessions when a new one opens, for namespaces that have no long-lived sessions.
//!
//! # Implementation
//!
//! 1. A short-lived process cannot [observe](super::expiry) a session for a whole TTL. However,
//!    there is no need to wait for the deadline of a session that has no entries, as long as it can
//!    never be granted another lock.
//! 2. An overdue session without entries therefore first gets a *mark*. Its owner sees the mark
//!    before any later entry, and treats it as the end of the session.
//! 3. A later listing shows every earlier entry. If there is none, the Lease is deleted, unless a
//!    renewal has removed the mark. A wrong clock can thus expire an idle session, but cannot cut a
//!    hold short.
//! 4. When the quota is exhausted, no session can be opened to observe the others. Instead, the
//!    backend remembers the sessions between connection attempts, and deletes any session whose
//!    revision hasn't changed for its whole TTL.
//! 5. At worst, a dropped future leaves marks behind, and the next session to open continues from
//!    there.

use std::collections::{HashMap, HashSet};
use std::time::{Duration, SystemTime};

use futures_util::future::try_join_all;
use leasehold_core::backend::sync::Mutex;
use tokio::time::Instant;

use super::session::LeaseSession;
use crate::Result;
use crate::connection::{Call, MAX_CALLS};
use crate::lease::{Lease, Record};

/// The bit of the renewal number that holds the mark, so that no session record occurs twice.
const MARK: u64 = 1 << 63;

/// The maximum number of sessions to remove while opening a new one.
const MAX_REMOVALS: usize = 64;

/// The time at which a backend first saw each session, by uid and revision.
pub(crate) type FirstSeen = Mutex<HashMap<(String, u64), Instant>>;

/// The listed sessions that may be removed while opening a new one.
#[derive(Default)]
struct Leftovers<'a> {
    /// The sessions whose revision hasn't changed for their whole TTL.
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
