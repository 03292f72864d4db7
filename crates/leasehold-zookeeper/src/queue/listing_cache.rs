//! What is known of a queue without asking.
//!
//! # Implementation
//!
//! A handoff would otherwise cost a listing of the whole queue. The listing cache is the newest listing less the entries that are
//! known to have gone since. It is behind the server by design, and safe to decide by: entries come in behind
//! those that are there, so what it shows too much is ahead of nobody it does not show, and whoever waits for an
//! entry that has gone unnoticed is told so at once. What must show without asking is what this session was told
//! itself, and that is *noted* (in a layout that [lets entries in ahead](crate::queue::layout::Layout::can_insert_ahead) only in the second way):
//!
//! * a departure, by taking the entry out, unless another one was taken out of the same listing, or the entry was not the first: in a
//!   queue that moves, whoever is shown ahead of one that goes has mostly gone before, and who relied upon it would ask for each;
//! * anything else, by distrusting every listing that was sent before.
//!
//! Listings and notes are numbered in one order, under one lock, and a listing gets its number as it is handed to the
//! client. A connection answers in order, so a listing shows everything that was noted before its number, and
//! lacks at most what was noted after; those notes are applied to it when it arrives, however late its task runs.
//!
//! A listing is believed for [`MAX_AGE`] only, so that also what nobody was told about shows soon.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use leasehold_core::AttemptId;
use leasehold_core::sync::Mutex;

use crate::queue::listing::Listing;

/// How long a listing answers for the server: longer than a turn in a busy queue takes, and too short for people to notice.
const MAX_AGE: Duration = Duration::from_millis(50);

/// The number of a listing that was sent, and when that was.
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
    /// Who has departed, by the number of the note; notes that the listing includes are dropped.
    removed: HashMap<AttemptId, u64>,
    /// Listings up to this number are not believed.
    invalid_up_to: u64,
}

impl CacheState {
    fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }
}

impl ListingCache {
    /// Numbers a listing and calls `send`, which hands it to the client.
    pub(crate) fn stamp_request<T>(&self, send: impl FnOnce() -> T) -> (RequestStamp, T) {
        let mut state = self.state.lock();
        let sent = RequestStamp { number: state.next_number(), at: Instant::now() };
        (sent, send())
    }

    /// Takes in a listing, and answers it as the notes since its sending have it.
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

    /// Notes that the entry of an attempt is gone, for good.
    pub(crate) fn remove(&self, attempt: AttemptId) {
        let mut state = self.state.lock();
        let noted = state.next_number();
        state.removed.insert(attempt, noted);
        if !remove_entry(Arc::make_mut(&mut state.listing), attempt) {
            state.invalid_up_to = noted;
        }
    }

    /// Notes that the queue is not as it was, in a way that is not known.
    pub(crate) fn invalidate(&self) {
        let mut state = self.state.lock();
        state.invalid_up_to = state.next_number();
    }

    /// The newest listing, for the names of nodes.
    pub(crate) fn newest(&self) -> Arc<Listing> {
        self.state.lock().listing.clone()
    }

    /// The queue, if it is known well enough to answer for the server.
    pub(crate) fn get_fresh(&self) -> Option<Arc<Listing>> {
        let state = self.state.lock();
        let sent = state.sent?;
        (sent.number > state.invalid_up_to && sent.at.elapsed() < MAX_AGE).then(|| state.listing.clone())
    }
}

/// Takes an entry out; whether what is left can be relied upon.
fn remove_entry(listing: &mut Listing, attempt: AttemptId) -> bool {
    let was_first = !listing.has_predecessor(attempt);
    listing.remove(attempt) && was_first
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::queue::layout::{Layout, NodeName};
    use crate::queue::listing::Children;
    use leasehold_core::{AttemptIds, Mode};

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
        // It was sent before the departure and arrives after.
        let kept = cache.insert(in_flight, listing(&[a, b, c]));
        assert_eq!(kept.contenders.len(), 2);
        assert_eq!(cached_attempts(&cache), Some(vec![b, c]));
        cache.remove(b);
        assert_eq!(cached_attempts(&cache), None, "a second departure has no revision");
        let (last, ()) = cache.stamp_request(|| ());
        cache.insert(last, listing(&[c]));
        assert_eq!(cached_attempts(&cache), Some(vec![c]));
        assert!(cache.state.lock().removed.is_empty(), "the listing includes it");
    }

    #[test]
    fn a_removal_from_the_middle_invalidates_the_cache() {
        let (cache, ids) = (ListingCache::default(), AttemptIds::new().unwrap());
        let [a, b, c] = [ids.next(), ids.next(), ids.next()];
        let (sent, ()) = cache.stamp_request(|| ());
        cache.insert(sent, listing(&[a, b, c]));
        cache.remove(ids.next());
        assert_eq!(cached_attempts(&cache), Some(vec![a, b, c]), "of nobody's entry");
        cache.remove(b);
        assert_eq!(cached_attempts(&cache), None);
        assert_eq!(cache.newest().name_of(b), None);
        let (in_flight, ()) = cache.stamp_request(|| ());
        cache.remove(c);
        cache.insert(in_flight, listing(&[a, c]));
        assert_eq!(cached_attempts(&cache), None, "also one that was under way");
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
        assert!(cache.newest().name_of(a).is_some(), "its names are still of use");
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
