//! Which key each entry of a session has: one that the session has used before, wherever that can be.
//!
//! etcd keeps a key that was removed in its index until the history is compacted, and goes through all of these whenever a range is read
//! that they lie in. Were there a new key for each entry, a lock would become slower with every acquisition.
//!
//! # Implementation
//!
//! The keys of a session are numbered. An entry has the least number that no other one of the session has, in whatever queue,
//! and keeps it until it is gone. Then the number is free, unless a request about the entry went unanswered: that one may still be on its
//! way, and would create or remove whatever has the key by then. Such a number is never used again.
//!
//! What others ask of an entry (its removal, its turn) they ask on condition of its create revision, and so does what is written under a lock.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap};
use std::fmt;
use std::str::FromStr;

use leasehold_core::sync::Mutex;
use leasehold_core::{AttemptId, BackendError, BackendErrorKind};

/// What tells an entry's key from the others of its queue: `<session>-<number>`, in hexadecimal digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct KeySlot {
    /// The [revision](crate::session::key::SessionKey::revision) of the session's key.
    pub(crate) session: u64,
    pub(crate) number: u64,
}

impl fmt::Display for KeySlot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}-{:x}", self.session, self.number)
    }
}

/// The text is not that of a [`KeySlot`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ParseSlotError;

impl FromStr for KeySlot {
    type Err = ParseSlotError;

    fn from_str(text: &str) -> Result<Self, ParseSlotError> {
        let (session, number) = text.split_once('-').ok_or(ParseSlotError)?;
        let number_of = |digits| u64::from_str_radix(digits, 16).map_err(|_| ParseSlotError);
        let slot = Self { session: number_of(session)?, number: number_of(number)? };
        // As it is written, and no other way.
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
    /// The entry's, once it is known.
    order: Option<u64>,
    /// Requests that were not answered, or not yet.
    unanswered: usize,
}

impl KeyPool {
    pub(crate) fn new(session: u64) -> Self {
        Self { session, state: Mutex::default() }
    }

    /// The slot of an attempt, which gets one if it has none.
    pub(crate) fn allocate(&self, attempt: AttemptId) -> KeySlot {
        let mut state = self.state.lock();
        let PoolState { allocated, free, next } = &mut *state;
        let allocated = allocated.entry(attempt).or_insert_with(|| {
            let number = free.pop().map_or_else(
                || {
                    *next += 1;
                    *next - 1
                },
                |Reverse(number)| number,
            );
            let slot = KeySlot { session: self.session, number };
            Allocation { slot, order: None, unanswered: 0 }
        });
        allocated.slot
    }

    /// The slot of an attempt that has one, with its entry's order if that is known.
    pub(crate) fn get(&self, attempt: AttemptId) -> Option<(KeySlot, Option<u64>)> {
        let state = self.state.lock();
        state.allocated.get(&attempt).map(|allocated| (allocated.slot, allocated.order))
    }

    /// Its entry was made.
    pub(crate) fn set_order(&self, attempt: AttemptId, order: u64) {
        if let Some(allocated) = self.state.lock().allocated.get_mut(&attempt) {
            allocated.order = Some(order);
        }
    }

    /// Makes a request that may create or remove the attempt's entry.
    pub(crate) async fn track_request<T>(
        &self,
        attempt: AttemptId,
        request: impl Future<Output = Result<T, BackendError>>,
    ) -> Result<T, BackendError> {
        // Dropped from here on, it was not answered.
        let slot = self.state.lock().allocated.get_mut(&attempt).map(|allocated| {
            allocated.unanswered += 1;
            allocated.slot
        });
        let outcome = request.await;
        let is_answered = !matches!(&outcome, Err(error) if error.kind() == BackendErrorKind::Indeterminate);
        // Another request may have ended the attempt meanwhile, and it may have begun again, with another slot.
        if let Some(allocated) = self.state.lock().allocated.get_mut(&attempt)
            && is_answered
            && Some(allocated.slot) == slot
        {
            allocated.unanswered -= 1;
        }
        outcome
    }

    /// The service says that there is no entry; one may come if a request went unanswered.
    pub(crate) fn release_if_unused(&self, attempt: AttemptId) {
        let is_certain =
            self.state.lock().allocated.get(&attempt).is_some_and(|allocated| allocated.unanswered == 0);
        if is_certain {
            self.release(attempt);
        }
    }

    /// There is no entry, and there will be none.
    pub(crate) fn release(&self, attempt: AttemptId) {
        let mut state = self.state.lock();
        if let Some(allocated) = state.allocated.remove(&attempt)
            && allocated.unanswered == 0
        {
            state.free.push(Reverse(allocated.slot.number));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use leasehold_core::AttemptIds;

    use super::*;

    fn error(kind: BackendErrorKind) -> Result<(), BackendError> {
        Err(BackendError::new(kind, "test"))
    }

    #[tokio::test]
    async fn a_number_is_used_again_unless_a_request_went_unanswered() {
        let (key_pool, ids) = (KeyPool::new(7), AttemptIds::new().unwrap());
        let number = |attempt| key_pool.allocate(attempt).number;
        let [a, b, c] = [ids.next(), ids.next(), ids.next()];
        assert_eq!((number(a), number(b), number(a)), (0, 1, 0));
        key_pool.track_request(a, async { Ok(()) }).await.unwrap();
        key_pool.track_request(a, async { error(BackendErrorKind::Unavailable) }).await.unwrap_err();
        key_pool.release(a);
        assert_eq!((number(c), key_pool.get(a)), (0, None));
        key_pool.track_request(c, async { error(BackendErrorKind::Indeterminate) }).await.unwrap_err();
        key_pool.release_if_unused(c);
        assert_eq!(number(c), 0, "it may have an entry yet");
        key_pool.release(c);
        assert_eq!(number(ids.next()), 2);
        // As when its caller goes.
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
    async fn a_response_counts_only_for_the_slot_of_its_request() {
        let (key_pool, attempt) = (KeyPool::new(7), AttemptIds::new().unwrap().next());
        let (response, answered) = tokio::sync::oneshot::channel();
        assert_eq!(key_pool.allocate(attempt).number, 0);
        let mut early = Box::pin(key_pool.track_request(attempt, async {
            answered.await.unwrap();
            Ok(())
        }));
        assert!(tokio::time::timeout(Duration::ZERO, &mut early).await.is_err());
        key_pool.release(attempt);
        assert_eq!(key_pool.allocate(attempt).number, 1, "what was asked may still arrive");
        let late = key_pool.track_request(attempt, std::future::pending::<Result<(), _>>());
        assert!(tokio::time::timeout(Duration::ZERO, late).await.is_err());
        response.send(()).unwrap();
        early.await.unwrap();
        key_pool.release(attempt);
        assert_eq!(key_pool.allocate(attempt).number, 2, "nor was the second one answered by that");
    }

    #[test]
    fn slots_read_back_and_nothing_else_does() {
        for slot in [KeySlot { session: 7, number: 0 }, KeySlot { session: u64::MAX, number: 0x1f }] {
            assert_eq!(slot.to_string().parse(), Ok(slot));
        }
        for bad in ["", "-", "7", "7-", "-0", "07-0", "7-00", "7-A", "+7-0", "7-0-0", "7-0/x", " 7-0"] {
            assert_eq!(bad.parse::<KeySlot>(), Err(ParseSlotError), "{bad}");
        }
    }
}
