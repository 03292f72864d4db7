//! A pool of reusable entry keys.
//!
//! A deleted key stays in etcd's index until compaction, and range reads scan all such keys. With a
//! new key for each entry, every acquisition would make the lock slower.
//!
//! # Implementation
//!
//! 1. A session numbers its keys across all queues. An entry takes the lowest free number and
//!    returns it when deleted.
//! 2. If a request for the entry went unanswered, the number is never reused, because the request
//!    could still arrive and create or delete another entry's key.
//! 3. Deletions, updates, notifications and writes under a lock are conditional on the entry
//!    ([`EntryKey`](crate::queue::EntryKey)), so they never match a reused key.
//! 4. A restore can bring back a deleted entry under a free number. An enqueue that finds such an
//!    entry [retires](KeyPool::retire) the number.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap};
use std::fmt;
use std::str::FromStr;

use leasehold_core::backend::sync::Mutex;
use leasehold_core::backend::{AttemptId, BackendError, BackendErrorKind, KeyPath, Mode, OwnEntry};

use crate::keys::entry_class::EntryClass;

/// The suffix of an entry key: the class, then `<session>-<number>` in hexadecimal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct KeySlot {
    pub(crate) class: EntryClass,
    /// The ID of the session's lease.
    pub(crate) session: u64,
    pub(crate) number: u64,
}

impl fmt::Display for KeySlot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{:x}-{:x}", self.class, self.session, self.number)
    }
}

/// The error for an invalid [`KeySlot`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ParseSlotError;

impl FromStr for KeySlot {
    type Err = ParseSlotError;

    fn from_str(text: &str) -> Result<Self, ParseSlotError> {
        let (class, rest) = EntryClass::split(text).ok_or(ParseSlotError)?;
        let (session, number) = rest.split_once('-').ok_or(ParseSlotError)?;
        let number_of = |digits| u64::from_str_radix(digits, 16).map_err(|_| ParseSlotError);
        let slot = Self { class, session: number_of(session)?, number: number_of(number)? };

        // Accept only the canonical form.
        if slot.to_string() == text { Ok(slot) } else { Err(ParseSlotError) }
    }
}

/// The slots of a session's entries.
pub(crate) struct KeyPool {
    session: u64,
    state: Mutex<PoolState>,
}

#[derive(Default)]
struct PoolState {
    allocated: HashMap<AttemptId, Allocation>,
    free: BinaryHeap<Reverse<u64>>,
    next: u64,
}

struct Allocation {
    slot: KeySlot,
    /// The entry's queue and order, once the entry exists.
    placed: Option<(KeyPath, u64)>,
    /// `true` if the last read of the key found this entry.
    is_verified: bool,
    is_retired: bool,
    /// The number of requests that haven't received a reply.
    unanswered: usize,
}

/// The slot of an attempt.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct AllocatedSlot {
    pub(crate) slot: KeySlot,
    /// The order of the attempt's entry, once the entry is known to exist.
    pub(crate) order: Option<u64>,
}

/// An entry that the pool believes to exist.
pub(crate) struct PlacedEntry {
    pub(crate) entry: OwnEntry,
    pub(crate) slot: KeySlot,
    pub(crate) order: u64,
    pub(crate) is_verified: bool,
}

impl KeyPool {
    pub(crate) fn new(session: u64) -> Self {
        Self { session, state: Mutex::default() }
    }

    /// Returns the attempt's slot, allocating one for `mode` if necessary.
    pub(crate) fn allocate(&self, attempt: AttemptId, mode: Mode) -> KeySlot {
        let mut state = self.state.lock();
        let PoolState { allocated, free, next } = &mut *state;

        let allocated = allocated.entry(attempt).or_insert_with(|| {
            let number = match free.pop() {
                Some(Reverse(lowest)) => lowest,
                None => {
                    let unused = *next;
                    *next += 1;
                    unused
                }
            };

            let slot = KeySlot { class: EntryClass::of(mode), session: self.session, number };
            Allocation { slot, placed: None, is_verified: false, is_retired: false, unanswered: 0 }
        });
        allocated.slot
    }

    /// Returns the attempt's slot, if it has one.
    pub(crate) fn get(&self, attempt: AttemptId) -> Option<AllocatedSlot> {
        let state = self.state.lock();
        let allocated = state.allocated.get(&attempt)?;
        let order = allocated.placed.as_ref().map(|(_, order)| *order);
        Some(AllocatedSlot { slot: allocated.slot, order })
    }

    pub(crate) fn set_placed(&self, attempt: AttemptId, queue: &KeyPath, order: u64) {
        if let Some(allocated) = self.state.lock().allocated.get_mut(&attempt) {
            allocated.placed = Some((queue.clone(), order));
        }
    }

    /// Returns the entries that this session has created and not deleted.
    pub(crate) fn placed(&self) -> Vec<PlacedEntry> {
        let entry = |(attempt, allocated): (&AttemptId, &Allocation)| {
            let (queue, order) = allocated.placed.clone()?;
            let Allocation { slot, is_verified, .. } = allocated;
            let entry = OwnEntry { queue, attempt: *attempt };
            Some(PlacedEntry { entry, slot: *slot, order, is_verified: *is_verified })
        };
        self.state.lock().allocated.iter().filter_map(entry).collect()
    }

    pub(crate) fn set_verified(&self, attempt: AttemptId, is_verified: bool) {
        if let Some(allocated) = self.state.lock().allocated.get_mut(&attempt) {
            allocated.is_verified = is_verified;
        }
    }

    /// Prevents the attempt's number from being reused.
    pub(crate) fn retire(&self, attempt: AttemptId) {
        if let Some(allocated) = self.state.lock().allocated.get_mut(&attempt) {
            allocated.is_retired = true;
        }
    }

    /// Runs a request that may create or delete the attempt's entry.
    pub(crate) async fn track_request<T>(
        &self,
        attempt: AttemptId,
        request: impl Future<Output = Result<T, BackendError>>,
    ) -> Result<T, BackendError> {
        // Count the request before sending it, so that it still counts as unanswered if it is
        // cancelled.
        let mut slot = None;
        if let Some(allocated) = self.state.lock().allocated.get_mut(&attempt) {
            allocated.unanswered += 1;
            slot = Some(allocated.slot);
        }

        let outcome = request.await;
        let is_answered = !matches!(&outcome, Err(error) if error.kind() == BackendErrorKind::Indeterminate);

        // The attempt may have released its slot and allocated a new one in the meantime.
        if let Some(allocated) = self.state.lock().allocated.get_mut(&attempt)
            && is_answered
            && Some(allocated.slot) == slot
        {
            allocated.unanswered -= 1;
        }
        outcome
    }

    /// Releases the slot of an attempt without an entry, unless an unanswered request may still
    /// create the entry.
    pub(crate) fn release_if_unused(&self, attempt: AttemptId) {
        let is_certain =
            self.state.lock().allocated.get(&attempt).is_some_and(|allocated| allocated.unanswered == 0);
        if is_certain {
            self.release(attempt);
        }
    }

    /// Releases the slot. The entry must not exist, now or later.
    pub(crate) fn release(&self, attempt: AttemptId) {
        let mut state = self.state.lock();
        let Some(allocated) = state.allocated.remove(&attempt) else { return };

        if allocated.unanswered == 0 && !allocated.is_retired {
            state.free.push(Reverse(allocated.slot.number));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use leasehold_core::backend::AttemptIds;

    use super::*;

    fn error(kind: BackendErrorKind) -> Result<(), BackendError> {
        Err(BackendError::new(kind, "test"))
    }

    #[tokio::test]
    async fn a_slot_is_reused_unless_a_request_went_unanswered() {
        let key_pool = KeyPool::new(7);
        let ids = AttemptIds::new().unwrap();
        let number = |attempt| key_pool.allocate(attempt, Mode::Exclusive).number;
        let a = ids.next();
        let b = ids.next();
        let c = ids.next();
        assert_eq!((number(a), number(b), number(a)), (0, 1, 0));

        key_pool.track_request(a, async { Ok(()) }).await.unwrap();
        key_pool.track_request(a, async { error(BackendErrorKind::Unavailable) }).await.unwrap_err();
        key_pool.release(a);
        assert_eq!((number(c), key_pool.get(a)), (0, None));

        key_pool.track_request(c, async { error(BackendErrorKind::Indeterminate) }).await.unwrap_err();
        key_pool.release_if_unused(c);
        assert_eq!(number(c), 0, "the entry may still be created");
        key_pool.release(c);
        assert_eq!(number(ids.next()), 2);

        // Simulate a cancelled caller.
        drop(
            tokio::time::timeout(
                Duration::ZERO,
                key_pool.track_request(b, std::future::pending::<Result<(), _>>()),
            )
            .await,
        );
        key_pool.release(b);
        assert_eq!(number(ids.next()), 3);
    }

    #[tokio::test]
    async fn a_late_response_does_not_make_a_newer_slot_reusable() {
        let key_pool = KeyPool::new(7);
        let attempt = AttemptIds::new().unwrap().next();
        let (response, answered) = tokio::sync::oneshot::channel();
        assert_eq!(key_pool.allocate(attempt, Mode::Exclusive).number, 0);
        let mut early = Box::pin(key_pool.track_request(attempt, async {
            answered.await.unwrap();
            Ok(())
        }));
        assert!(tokio::time::timeout(Duration::ZERO, &mut early).await.is_err());

        key_pool.release(attempt);
        assert_eq!(
            key_pool.allocate(attempt, Mode::Exclusive).number,
            1,
            "the first request may still arrive"
        );
        let late = key_pool.track_request(attempt, std::future::pending::<Result<(), _>>());
        assert!(tokio::time::timeout(Duration::ZERO, late).await.is_err());

        response.send(()).unwrap();
        early.await.unwrap();
        key_pool.release(attempt);
        assert_eq!(
            key_pool.allocate(attempt, Mode::Exclusive).number,
            2,
            "the second request is still unanswered"
        );
    }

    #[test]
    fn slots_round_trip_and_malformed_ones_are_rejected() {
        let permits = Mode::Permits { count: 5, limit: 100, marked: false };
        for (mode, text) in [(Mode::Exclusive, "7-1f"), (Mode::Shared, "s-7-1f"), (permits, "p100w03-7-1f")] {
            let slot = KeySlot { class: EntryClass::of(mode), session: 7, number: 0x1f };
            assert_eq!((slot.to_string(), text.parse()), (text.to_owned(), Ok(slot)));
        }

        for bad in ["s-7", "s7-0", "p1-7-0", "p1w0-7-0", "p01w00-7-0", "s-s-7-0"] {
            assert_eq!(bad.parse::<KeySlot>(), Err(ParseSlotError), "{bad}");
        }
        for bad in ["", "-", "7", "7-", "-0", "07-0", "7-00", "7-A", "+7-0", "7-0-0", "7-0/x", " 7-0"] {
            assert_eq!(bad.parse::<KeySlot>(), Err(ParseSlotError), "{bad}");
        }
    }
}
