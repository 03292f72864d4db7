//! A cache of a queue's newest listing, which saves a full listing per handoff.
//!
//! # Implementation
//!
//! 1. The cache is the newest listing, minus the entries known to be deleted since.
//! 2. A stale cache is safe for deciding grants. Entries are only appended, so the cache contains
//!    all predecessors of each listed entry. A listed predecessor may be deleted already, but a
//!    wait for it then returns at once.
//! 3. The cache must reflect every change that this session has seen. A deletion of the head is
//!    applied directly, but only once per listing.
//! 4. Any other change invalidates all listings requested earlier. This includes a deletion behind
//!    the head: in a busy queue, the earlier entries are usually deleted too, and each would cost a
//!    request. It also includes every deletion in a layout that [can insert
//!    ahead](crate::queue::layout::Layout::can_insert_ahead).
//! 5. Listings and changes are numbered by a single counter under a mutex. A listing gets its
//!    number when its request is passed to the client.
//! 6. Replies arrive in request order, so a listing includes all changes with a lower number.
//!    When a task stores a listing, the cache first applies all deletions with a higher number. So
//!    a delayed task cannot bring a deleted entry back.
//! 7. A listing expires after [`MAX_AGE`], so unwatched changes also appear soon.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use leasehold_core::backend::AttemptId;
use leasehold_core::backend::sync::Mutex;

use crate::queue::listing::Listing;

/// The lifetime of a cached listing: longer than a hold in a busy queue, but too short for people
/// to notice.
const MAX_AGE: Duration = Duration::from_millis(50);

/// The number and send time of a listing request.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RequestStamp {
    number: u64,
    at: Instant,
}

/// The listing cache of one queue in one session.
#[derive(Debug, Default)]
pub(crate) struct ListingCache {
    state: Mutex<CacheState>,
}

#[derive(Debug, Default)]
struct CacheState {
    listing: Arc<Listing>,
    sent: Option<RequestStamp>,
    last_number: u64,
    /// The deleted entries that the server's listing may still contain, with their change numbers.
    removed: HashMap<AttemptId, u64>,
    /// Listings up to this number are invalid.
    invalid_up_to: u64,
}

impl CacheState {
    fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }
}

impl ListingCache {
    /// Numbers a listing and calls `send`, which passes the request to the client.
    pub(crate) fn stamp_request<T>(&self, send: impl FnOnce() -> T) -> (RequestStamp, T) {
        let mut state = self.state.lock();
        let sent = RequestStamp { number: state.next_number(), at: Instant::now() };
        (sent, send())
    }

    /// Applies later deletions to a listing and returns the result. Caches the newest listing.
    pub(crate) fn insert(&self, sent: RequestStamp, mut listing: Listing) -> Arc<Listing> {
        let mut state = self.state.lock();
        let mut distinct = true;
        for (attempt, noted) in &state.removed {
            distinct &= *noted <= sent.number || remove_entry(&mut listing, *attempt);
        }
        if !distinct {
            state.invalid_up_to = state.next_number();
        }
        let listing = Arc::new(listing);
        if state.sent.is_none_or(|newest| newest.number < sent.number) {
            state.listing = listing.clone();
            state.sent = Some(sent);
            state.removed.retain(|_, noted| *noted > sent.number);
        }
        listing
    }

    /// Records the permanent deletion of an attempt's entry.
    pub(crate) fn remove(&self, attempt: AttemptId) {
        let mut state = self.state.lock();
        let noted = state.next_number();
        state.removed.insert(attempt, noted);
        if !remove_entry(Arc::make_mut(&mut state.listing), attempt) {
            state.invalid_up_to = noted;
        }
    }

    /// Records an unknown change of the queue.
    pub(crate) fn invalidate(&self) {
        let mut state = self.state.lock();
        state.invalid_up_to = state.next_number();
    }

    /// Returns the newest listing, even if stale, for looking up node names.
    pub(crate) fn newest(&self) -> Arc<Listing> {
        self.state.lock().listing.clone()
    }

    /// Returns the cached listing unless invalid or expired.
    pub(crate) fn get_fresh(&self) -> Option<Arc<Listing>> {
        let state = self.state.lock();
        let sent = state.sent?;
        (sent.number > state.invalid_up_to && sent.at.elapsed() < MAX_AGE).then(|| state.listing.clone())
    }
}

/// Removes an entry. Returns `true` if the listing stays valid.
fn remove_entry(listing: &mut Listing, attempt: AttemptId) -> bool {
    let was_first = !listing.has_predecessor(attempt);
    listing.remove(attempt) && was_first
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::queue::layout::{Layout, NodeName};
    use crate::queue::listing::Children;
    use leasehold_core::backend::{AttemptIds, Mode};

    fn listing(attempts: &[AttemptId]) -> Listing {
        let name = |(sequence, attempt): (i32, &AttemptId)| {
            let name = NodeName { attempt: *attempt, mode: Mode::Exclusive, original_zxid: None, sequence };
            Layout::Native.format_name(&name)
        };
        let names: Vec<_> = (0..).zip(attempts).map(name).collect();
        Children::new(Layout::Native, &names, 1).by_sequence()
    }

    fn cached_attempts(cache: &ListingCache) -> Option<Vec<AttemptId>> {
        cache
            .get_fresh()
            .map(|listing| listing.contenders.iter().map(|contender| contender.attempt).collect())
    }

    #[test]
    fn a_removal_applies_to_cached_and_in_flight_listings() {
        let (cache, ids) = (ListingCache::default(), AttemptIds::new().unwrap());
        let [a, b, c] = [ids.next(), ids.next(), ids.next()];
        assert_eq!(cached_attempts(&cache), None, "nothing was listed");
        let (first, ()) = cache.stamp_request(|| ());
        cache.insert(first, listing(&[a, b]));
        let (in_flight, ()) = cache.stamp_request(|| ());
        cache.remove(a);
        assert_eq!(cached_attempts(&cache), Some(vec![b]));
        // This listing was requested before the deletion, and arrives afterwards.
        let kept = cache.insert(in_flight, listing(&[a, b, c]));
        assert_eq!(kept.contenders.len(), 2);
        assert_eq!(cached_attempts(&cache), Some(vec![b, c]));
        cache.remove(b);
        assert_eq!(cached_attempts(&cache), None, "a second removal gets no new revision");
        let (last, ()) = cache.stamp_request(|| ());
        cache.insert(last, listing(&[c]));
        assert_eq!(cached_attempts(&cache), Some(vec![c]));
        assert!(cache.state.lock().removed.is_empty(), "the listing includes the removals");
    }

    #[test]
    fn a_removal_from_the_middle_invalidates_the_cache() {
        let (cache, ids) = (ListingCache::default(), AttemptIds::new().unwrap());
        let [a, b, c] = [ids.next(), ids.next(), ids.next()];
        let (sent, ()) = cache.stamp_request(|| ());
        cache.insert(sent, listing(&[a, b, c]));
        cache.remove(ids.next());
        assert_eq!(cached_attempts(&cache), Some(vec![a, b, c]), "an unknown entry changes nothing");
        cache.remove(b);
        assert_eq!(cached_attempts(&cache), None);
        assert_eq!(cache.newest().name_of(b), None);
        let (in_flight, ()) = cache.stamp_request(|| ());
        cache.remove(c);
        cache.insert(in_flight, listing(&[a, c]));
        assert_eq!(cached_attempts(&cache), None, "the pending listing is invalid too");
    }

    #[test]
    fn the_listing_requested_last_wins() {
        let (cache, ids) = (ListingCache::default(), AttemptIds::new().unwrap());
        let [a, b] = [ids.next(), ids.next()];
        let ((early, ()), (late, ())) = (cache.stamp_request(|| ()), cache.stamp_request(|| ()));
        cache.insert(late, listing(&[b]));
        cache.insert(early, listing(&[a, b]));
        assert_eq!(cached_attempts(&cache), Some(vec![b]));
    }

    #[test]
    fn a_listing_requested_before_invalidation_is_stale() {
        let (cache, ids) = (ListingCache::default(), AttemptIds::new().unwrap());
        let a = ids.next();
        let (in_flight, ()) = cache.stamp_request(|| ());
        cache.invalidate();
        cache.insert(in_flight, listing(&[a]));
        assert_eq!(cached_attempts(&cache), None);
        assert!(cache.newest().name_of(a).is_some(), "the names stay available");
        let (after, ()) = cache.stamp_request(|| ());
        cache.insert(after, listing(&[a]));
        assert_eq!(cached_attempts(&cache), Some(vec![a]));
    }

    #[test]
    fn a_cached_listing_expires() {
        let (cache, ids) = (ListingCache::default(), AttemptIds::new().unwrap());
        let (sent, ()) = cache.stamp_request(|| ());
        let Some(long_ago) = Instant::now().checked_sub(MAX_AGE) else { return };
        cache.insert(RequestStamp { at: long_ago, ..sent }, listing(&[ids.next()]));
        assert_eq!(cached_attempts(&cache), None);
    }
}
