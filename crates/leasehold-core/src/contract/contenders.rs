//! A queue's contenders in order, with their attempt ids and modes.

use std::collections::btree_map;
use std::fmt;
use std::str::FromStr;
use std::sync::atomic::{AtomicU64, Ordering};

use siphasher::sip::SipHasher24;

use crate::contract::contender_index::ContenderIndex;
use crate::util::environment::RandomSource;

/// The parts of an entry that determine whether it is granted the lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Contender {
    /// The attempt that owns the entry.
    pub attempt: AttemptId,
    /// The entry's position in the queue. Lower positions come first. Positions from different
    /// queues cannot be compared.
    pub position: u64,
    /// The requested access.
    pub mode: Mode,
}

/// An ordered list of the contenders in a queue.
///
/// Finding an attempt or its neighbour takes O(log n) time, which keeps handoffs fast in long
/// queues. A backend either maintains this list as a replica or builds it by listing the queue.
#[derive(Debug, Clone, Default)]
pub struct Contenders {
    entries: Entries,
    revision: u64,
}

/// Most queues never get a second entry, so we only build an index when one does.
#[derive(Debug, Clone, Default)]
enum Entries {
    #[default]
    Empty,
    One(Contender),
    /// Any number of entries. A queue that shrinks keeps its index, as it is likely to grow again.
    Indexed(Box<ContenderIndex>),
}

impl Contenders {
    /// Returns a queue with a single entry. `order` is used both as the entry's position and as the
    /// queue's revision.
    pub fn single(attempt: AttemptId, order: u64, mode: Mode) -> Self {
        Self { entries: Entries::One(Contender { attempt, position: order, mode }), revision: order }
    }

    /// Adds an entry, replacing any existing entry for the same attempt.
    pub fn insert(&mut self, contender: Contender) {
        match &mut self.entries {
            Entries::One(other) if other.attempt != contender.attempt => {
                let mut index = Box::<ContenderIndex>::default();
                index.insert(*other);
                index.insert(contender);
                self.entries = Entries::Indexed(index);
            }
            Entries::Empty | Entries::One(_) => self.entries = Entries::One(contender),
            Entries::Indexed(index) => index.insert(contender),
        }
    }

    /// Removes the entry of `attempt`. Returns `true` if it existed.
    pub fn remove(&mut self, attempt: AttemptId) -> bool {
        match &mut self.entries {
            Entries::One(only) if only.attempt == attempt => {
                self.entries = Entries::Empty;
                true
            }
            Entries::Empty | Entries::One(_) => false,
            Entries::Indexed(index) => index.remove(attempt),
        }
    }

    /// Returns the entry of `attempt`.
    pub fn get(&self, attempt: AttemptId) -> Option<Contender> {
        match &self.entries {
            Entries::One(only) if only.attempt == attempt => Some(*only),
            Entries::Empty | Entries::One(_) => None,
            Entries::Indexed(index) => index.get(attempt),
        }
    }

    /// Returns the first entry.
    pub fn first(&self) -> Option<Contender> {
        self.iter().next()
    }

    /// Returns all entries in order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = Contender> + '_ {
        let (only, indexed) = match &self.entries {
            Entries::Empty => (None, btree_map::Iter::default()),
            Entries::One(only) => (Some(*only), btree_map::Iter::default()),
            Entries::Indexed(index) => (None, index.all()),
        };
        only.into_iter().chain(indexed.map(as_contender))
    }

    /// Returns the entries ahead of `attempt`, nearest first, or nothing if `attempt` has no entry.
    pub fn ahead_of(&self, attempt: AttemptId) -> impl Iterator<Item = Contender> + '_ {
        let ahead = match &self.entries {
            Entries::Empty | Entries::One(_) => None,
            Entries::Indexed(index) => index.ahead_of(attempt),
        };
        ahead.unwrap_or_default().rev().map(as_contender)
    }

    /// Returns the number of entries.
    pub fn len(&self) -> usize {
        match &self.entries {
            Entries::Empty => 0,
            Entries::One(_) => 1,
            Entries::Indexed(index) => index.len(),
        }
    }

    /// Returns `true` if there are no entries.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns `true` if a new contender with `mode` would be granted access immediately. This is
    /// the condition that `only_if_free` checks.
    ///
    /// A request for semaphore permits is admitted if all existing entries are also semaphore
    /// requests and the total number of permits does not exceed the smallest `limit` that any
    /// contender specifies. The new request is included when calculating both the total and the
    /// smallest limit.
    pub fn admits(&self, mode: Mode) -> bool {
        match mode {
            Mode::Exclusive => self.is_empty(),
            Mode::Shared => self.iter().all(|contender| contender.mode == Mode::Shared),
            Mode::Permits { .. } => permits_fit(self.iter().map(|contender| contender.mode).chain([mode])),
        }
    }

    /// Returns the revision of this state. The revision increases whenever an entry is added or
    /// removed, or its mode changes.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Sets the revision of this state.
    pub fn set_revision(&mut self, revision: u64) {
        self.revision = revision;
    }
}

fn as_contender((&(position, attempt), &mode): (&(u64, AttemptId), &Mode)) -> Contender {
    Contender { attempt, position, mode }
}

/// If an attempt occurs several times, its last entry wins, as with [`Contenders::insert`].
impl FromIterator<Contender> for Contenders {
    fn from_iter<T: IntoIterator<Item = Contender>>(entries: T) -> Self {
        let listed: Vec<Contender> = entries.into_iter().collect();
        let entries = match listed[..] {
            [] => Entries::Empty,
            [only] => Entries::One(only),
            _ => Entries::Indexed(Box::new(ContenderIndex::from_entries(&listed))),
        };
        Self { entries, revision: 0 }
    }
}

/// The kind of access that a contender requests.
///
/// The text form (`x`, `s`, `p3of8`, `p3of8g`) contains only ASCII letters and digits, so a backend
/// can use it in a node name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Mode {
    /// Exclusive access.
    Exclusive,
    /// Access that can be shared with other `Shared` contenders.
    Shared,
    /// A request for `count` permits from a semaphore that has `limit` in total, where
    /// `1 <= count <= limit`.
    Permits {
        /// The number of requested permits.
        count: u32,
        /// The semaphore's total number of permits, as configured by this contender.
        limit: u32,
        /// A flag that has no effect on which entries are granted. A party sets the flag when
        /// leaving a double barrier. Semaphores never set it. In the mode's text form, it
        /// appears as a trailing `g`.
        marked: bool,
    },
}

impl Mode {
    /// Returns the requested access: the mode without the `marked` flag.
    pub fn unmarked(self) -> Mode {
        match self {
            Mode::Permits { count, limit, .. } => Mode::Permits { count, limit, marked: false },
            other => other,
        }
    }

    /// Returns `true` if the modes are equal except for the `marked` flag.
    pub(crate) fn requests_same_as(self, other: Mode) -> bool {
        self.unmarked() == other.unmarked()
    }
}

/// Returns `true` if the permits requested by `modes` add up to no more than the smallest of their
/// limits. Iteration stops as soon as that limit is exceeded.
pub(crate) fn permits_fit(modes: impl Iterator<Item = Mode>) -> bool {
    let mut taken = 0;
    let mut smallest_limit = u32::MAX;
    for mode in modes {
        let (count, limit) = match mode {
            Mode::Permits { count, limit, .. } => (count, limit),
            // Permits are never granted alongside another recipe's entry.
            Mode::Exclusive | Mode::Shared => (1, 1),
        };

        taken += u64::from(count);
        smallest_limit = smallest_limit.min(limit);
        if taken > u64::from(smallest_limit) {
            return false;
        }
    }

    true
}

impl fmt::Display for Mode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Mode::Exclusive => f.write_str("x"),
            Mode::Shared => f.write_str("s"),
            Mode::Permits { count, limit, marked } => {
                write!(f, "p{count}of{limit}{}", if *marked { "g" } else { "" })
            }
        }
    }
}

/// The error returned when a string is not a valid [`Mode`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a mode must be x, s, p<count>of<limit> or p<count>of<limit>g")]
pub struct ParseModeError;

impl FromStr for Mode {
    type Err = ParseModeError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "x" => Ok(Mode::Exclusive),
            "s" => Ok(Mode::Shared),
            _ => parse_permits(text).ok_or(ParseModeError),
        }
    }
}

fn parse_permits(text: &str) -> Option<Mode> {
    let permits = text.strip_prefix('p')?;
    let (permits, marked) = match permits.strip_suffix('g') {
        Some(permits) => (permits, true),
        None => (permits, false),
    };

    let (count, limit) = permits.split_once("of")?;
    let count: u32 = count.parse().ok()?;
    let limit: u32 = limit.parse().ok()?;
    if count == 0 || count > limit {
        return None;
    }

    // Accept only the canonical form, not alternative spellings like "p+1of8" or "p01of8".
    let mode = Mode::Permits { count, limit, marked };
    if mode.to_string() == text { Some(mode) } else { None }
}

/// The unique id of an acquisition attempt and of its entry.
///
/// An id consists of a random number that identifies the session (its *nonce*) and a sequence
/// number. Ids are never reused, even after the attempt is withdrawn. The text form is 32
/// lower-case hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct AttemptId {
    session_nonce: u64,
    number: u64,
}

impl AttemptId {
    /// Returns the nonce of the session that made the attempt.
    pub fn session_nonce(self) -> u64 {
        self.session_nonce
    }

    /// Derives an id for another client's entry in a foreign
    /// [layout](crate::backend::ForeignQueueLayout). Each combination of `key` and creation `order`
    /// has its own id, which is the same on every call.
    pub fn for_foreign_entry(key: &[u8], order: u64) -> Self {
        Self { session_nonce: SipHasher24::new_with_keys(0, 0).hash(key), number: order }
    }
}

impl fmt::Display for AttemptId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Formatted by hand for speed: `{:016x}` writes each leading zero separately.
        let id = u128::from(self.session_nonce) << 64 | u128::from(self.number);
        let digits: [u8; 32] =
            std::array::from_fn(|index| b"0123456789abcdef"[(id >> (124 - 4 * index)) as usize & 0xf]);
        f.write_str(str::from_utf8(&digits).map_err(|_| fmt::Error)?)
    }
}

impl fmt::Debug for AttemptId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

/// The error returned when a string is not a valid [`AttemptId`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("an attempt id must be 32 lower-case hexadecimal digits")]
pub struct ParseAttemptIdError;

impl FromStr for AttemptId {
    type Err = ParseAttemptIdError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        // Parsed by hand for speed: each listing of a queue parses an id per contender.
        let digits: &[u8; 32] = text.as_bytes().try_into().map_err(|_| ParseAttemptIdError)?;
        let id = digits.iter().try_fold(0_u128, |id, digit| match digit {
            b'0'..=b'9' => Ok(id << 4 | u128::from(digit - b'0')),
            b'a'..=b'f' => Ok(id << 4 | u128::from(digit - b'a' + 10)),
            _ => Err(ParseAttemptIdError),
        })?;

        Ok(Self { session_nonce: (id >> 64) as u64, number: id as u64 })
    }
}

/// Generates attempt ids for a session.
#[derive(Debug)]
pub struct AttemptIds {
    session_nonce: u64,
    next: AtomicU64,
}

impl AttemptIds {
    /// Creates a generator with a random nonce.
    ///
    /// # Errors
    /// Fails if the operating system cannot provide random numbers.
    pub fn new() -> std::io::Result<Self> {
        Self::with_random_source(&RandomSource::system())
    }

    /// Creates a generator with a nonce from `random_source`.
    ///
    /// # Errors
    /// Returns the same errors as [`AttemptIds::new`].
    pub(crate) fn with_random_source(random_source: &RandomSource) -> std::io::Result<Self> {
        Ok(Self { session_nonce: random_source.next_u64()?, next: AtomicU64::new(1) })
    }

    /// Returns `true` if `attempt` has this generator's nonce.
    pub(crate) fn is_source_of(&self, attempt: AttemptId) -> bool {
        attempt.session_nonce == self.session_nonce
    }

    /// Returns a new, unique id.
    pub fn next(&self) -> AttemptId {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        AttemptId { session_nonce: self.session_nonce, number }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contenders_stay_sorted_across_inserts_and_removals() {
        let ids = AttemptIds::new().unwrap();
        let a = ids.next();
        let b = ids.next();
        let c = ids.next();
        let entry = |attempt, position| Contender { attempt, position, mode: Mode::Exclusive };

        let mut queue: Contenders = [entry(b, 20), entry(a, 10), entry(c, 30)].into_iter().collect();
        assert_eq!(queue.iter().map(|e| e.attempt).collect::<Vec<_>>(), [a, b, c]);
        assert_eq!(queue.ahead_of(c).map(|e| e.attempt).collect::<Vec<_>>(), [b, a]);
        assert_eq!(queue.ahead_of(a).count(), 0);

        assert!(queue.remove(b) && !queue.remove(b));
        assert_eq!(queue.ahead_of(c).next(), Some(entry(a, 10)));
        assert_eq!(queue.ahead_of(b).count(), 0);

        queue.insert(Contender { mode: Mode::Shared, ..entry(a, 10) });
        assert_eq!((queue.len(), queue.get(a).unwrap().mode), (2, Mode::Shared));

        // Collecting is equivalent to inserting in sequence.
        let twice =
            [entry(a, 10), entry(b, 20), entry(a, 30), Contender { mode: Mode::Shared, ..entry(b, 20) }];
        let collected: Contenders = twice.into_iter().collect();
        assert_eq!(collected.iter().collect::<Vec<_>>(), [twice[3], twice[2]]);
        assert_eq!(collected.get(a), Some(twice[2]));
    }

    #[test]
    fn contenders_match_a_sorted_list_after_any_short_sequence_of_changes() {
        const STEPS: u32 = 4;
        let attempts = [1, 2, 3].map(|number| AttemptId { session_nonce: 0, number });
        // Each attempt is inserted at either of two positions, or removed.
        let changes: Vec<_> = attempts
            .into_iter()
            .flat_map(|attempt| [(attempt, Some(10)), (attempt, Some(20)), (attempt, None)])
            .collect();

        for sequence in 0..changes.len().pow(STEPS) {
            let mut queue = Contenders::default();
            let mut list: Vec<Contender> = Vec::new();

            for step in 0..STEPS {
                let (attempt, position) = changes[sequence / changes.len().pow(step) % changes.len()];
                let existed = list.iter().any(|entry| entry.attempt == attempt);
                list.retain(|entry| entry.attempt != attempt);

                if let Some(position) = position {
                    let contender = Contender { attempt, position, mode: Mode::Exclusive };
                    queue.insert(contender);
                    list.push(contender);
                    list.sort_by_key(|entry| (entry.position, entry.attempt));
                } else {
                    let removed = queue.remove(attempt);
                    assert_eq!(removed, existed);
                }

                assert_matches_list(&queue, &list, &attempts);
                assert_matches_list(&list.iter().copied().collect(), &list, &attempts);
            }
        }
    }

    fn assert_matches_list(queue: &Contenders, list: &[Contender], attempts: &[AttemptId]) {
        assert_eq!(queue.iter().collect::<Vec<_>>(), list);
        assert_eq!(queue.iter().next_back(), list.last().copied());
        assert_eq!(queue.len(), list.len());
        assert_eq!(queue.is_empty(), list.is_empty());

        for &attempt in attempts {
            let rank = list.iter().position(|entry| entry.attempt == attempt);
            let ahead = &list[..rank.unwrap_or(0)];
            assert_eq!(queue.get(attempt), rank.map(|rank| list[rank]));
            assert!(queue.ahead_of(attempt).eq(ahead.iter().rev().copied()));
        }
    }

    fn queue(modes: &[Mode]) -> Contenders {
        let ids = AttemptIds::new().unwrap();
        let mut queue = Contenders::default();
        for (position, mode) in modes.iter().enumerate() {
            queue.insert(Contender { attempt: ids.next(), position: position as u64, mode: *mode });
        }
        queue
    }

    #[test]
    fn modes_and_attempt_ids_keep_their_stored_format() {
        let permits = |marked| Mode::Permits { count: 3, limit: 8, marked };
        let modes = [Mode::Exclusive, Mode::Shared, permits(false), permits(true)];
        let attempt = AttemptId { session_nonce: 0xab, number: 0x1f };

        assert_eq!(modes.map(|mode| mode.to_string()), ["x", "s", "p3of8", "p3of8g"]);
        assert_eq!(attempt.to_string(), "00000000000000ab000000000000001f");
    }

    #[test]
    fn mode_round_trips_and_invalid_text_is_rejected() {
        let permits = |marked| Mode::Permits { count: 3, limit: 8, marked };
        for mode in [Mode::Exclusive, Mode::Shared, permits(false), permits(true)] {
            assert_eq!(mode.to_string().parse(), Ok(mode));
        }

        for bad in [
            "",
            "X",
            "p",
            "p0of8",
            "p9of8",
            "p+1of8",
            "p01of8",
            "p1of",
            "p1of99999999999",
            "p1of8gg",
            "pg",
            "x ",
        ] {
            assert_eq!(bad.parse::<Mode>(), Err(ParseModeError), "{bad}");
        }
    }

    #[test]
    fn queue_admits_only_compatible_modes() {
        let permits = |count| Mode::Permits { count, limit: 3, marked: false };
        assert!(queue(&[]).admits(Mode::Exclusive));
        assert!(!queue(&[Mode::Shared]).admits(Mode::Exclusive));
        assert!(queue(&[Mode::Shared, Mode::Shared]).admits(Mode::Shared));
        assert!(!queue(&[Mode::Shared, Mode::Exclusive]).admits(Mode::Shared));
        assert!(queue(&[permits(1)]).admits(permits(2)));
        assert!(!queue(&[permits(1), permits(1)]).admits(permits(2)));
        assert!(!queue(&[Mode::Exclusive]).admits(permits(1)));

        let other = Mode::Permits { count: 1, limit: 4, marked: false };
        assert!(queue(&[other]).admits(permits(2)));
        assert!(!queue(&[permits(3)]).admits(other), "the smallest limit applies");
    }

    #[test]
    fn foreign_entry_id_depends_on_key_and_order() {
        let foreign_id = AttemptId::for_foreign_entry;
        assert_eq!(foreign_id(b"/a/1", 7), foreign_id(b"/a/1", 7));
        assert_ne!(foreign_id(b"/a/1", 7), foreign_id(b"/a/1", 8), "the key was created again");
        assert_ne!(foreign_id(b"/a/1", 7), foreign_id(b"/a/2", 7), "two keys created in one transaction");

        let known = foreign_id(b"/a/1", 7);
        assert_eq!(
            known.to_string(),
            "cc61805e9606c4920000000000000007",
            "the id must be stable across versions"
        );
    }

    #[test]
    fn attempt_id_round_trips_and_invalid_text_is_rejected() {
        let ids = AttemptIds::new().unwrap();
        let a = ids.next();
        let b = ids.next();

        assert_ne!(a, b);
        assert_eq!(a.session_nonce(), b.session_nonce());
        assert_eq!(a.to_string().parse(), Ok(a));

        for bad in
            ["", "0", &"0".repeat(31), &"0".repeat(33), &"A".repeat(32), &"+".repeat(32), &"é".repeat(16)]
        {
            assert_eq!(bad.parse::<AttemptId>(), Err(ParseAttemptIdError), "{bad}");
        }
    }
}
