//! The contenders of one queue in their order: attempts, each with the mode that it asks for.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::str::FromStr;
use std::sync::atomic::{AtomicU64, Ordering};

use siphasher::sip::SipHasher24;

use crate::util::environment::RandomSource;

/// One entry of a queue, as far as it decides who is granted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Contender {
    /// Whose entry it is.
    pub attempt: AttemptId,
    /// Its place in the queue's order; smaller comes first. It means nothing outside one queue.
    pub position: u64,
    /// What it asks for.
    pub mode: Mode,
}

/// The contenders of one queue in its order.
///
/// Look-ups by attempt and steps along the queue cost O(log n), so that a handoff does not depend on the
/// length of the queue. A backend keeps one up to date (a replica), or makes one from a listing.
#[derive(Debug, Clone, Default)]
pub struct Contenders {
    by_position: BTreeMap<(u64, AttemptId), Mode>,
    positions: HashMap<AttemptId, u64>,
    revision: u64,
}

impl Contenders {
    /// Adds an entry, or changes the one of the same attempt.
    pub fn insert(&mut self, contender: Contender) {
        self.remove(contender.attempt);
        self.positions.insert(contender.attempt, contender.position);
        self.by_position.insert((contender.position, contender.attempt), contender.mode);
    }

    /// Removes the entry of `attempt`; whether there was one.
    pub fn remove(&mut self, attempt: AttemptId) -> bool {
        match self.positions.remove(&attempt) {
            Some(position) => self.by_position.remove(&(position, attempt)).is_some(),
            None => false,
        }
    }

    /// The entry of `attempt`.
    pub fn get(&self, attempt: AttemptId) -> Option<Contender> {
        let position = *self.positions.get(&attempt)?;
        self.by_position.get(&(position, attempt)).map(|mode| Contender { attempt, position, mode: *mode })
    }

    /// The entry that comes first.
    pub fn first(&self) -> Option<Contender> {
        self.iter().next()
    }

    /// All entries in order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = Contender> + '_ {
        self.by_position.iter().map(as_contender)
    }

    /// The entries ahead of `attempt`, the nearest first; nothing if it has no entry.
    pub fn ahead_of(&self, attempt: AttemptId) -> impl Iterator<Item = Contender> + '_ {
        let position = self.positions.get(&attempt).copied();
        position
            .into_iter()
            .flat_map(move |position| self.by_position.range(..(position, attempt)).rev())
            .map(as_contender)
    }

    /// How many there are.
    pub fn len(&self) -> usize {
        self.by_position.len()
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.by_position.is_empty()
    }

    /// Returns `true` if a contender of this mode would be granted at once if it joined the queue now. An enqueue with `only_if_free` depends on this.
    pub fn admits(&self, mode: Mode) -> bool {
        match mode {
            Mode::Exclusive => self.is_empty(),
            Mode::Shared => self.iter().all(|c| c.mode == Mode::Shared),
            Mode::Permits { count, limit, .. } => {
                let taken = self.iter().map(|c| c.mode.weight(limit)).sum::<u64>();
                taken + u64::from(count) <= u64::from(limit)
            }
        }
    }

    /// The queue's revision that this state belongs to: it grows with every change of membership or mode.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Sets the revision that this state belongs to.
    pub fn set_revision(&mut self, revision: u64) {
        self.revision = revision;
    }
}

fn as_contender((&(position, attempt), &mode): (&(u64, AttemptId), &Mode)) -> Contender {
    Contender { attempt, position, mode }
}

/// Of an attempt that comes several times the last one counts, as with [`Contenders::insert`].
impl FromIterator<Contender> for Contenders {
    fn from_iter<T: IntoIterator<Item = Contender>>(entries: T) -> Self {
        // At once, since many a look lists a long queue anew.
        let entries: Vec<Contender> = entries.into_iter().collect();
        let positions: HashMap<_, _> = entries.iter().map(|entry| (entry.attempt, entry.position)).collect();
        let placed = entries.iter().map(|entry| ((entry.position, entry.attempt), entry.mode));
        let mut by_position: BTreeMap<_, _> = placed.collect();
        if by_position.len() > positions.len() {
            by_position.retain(|(position, attempt), _| positions.get(attempt) == Some(position));
        }
        Self { by_position, positions, revision: 0 }
    }
}

/// What a contender asks for.
///
/// The text of a mode (`x`, `s`, `p3of8`, `p3of8g`) holds only ASCII letters and digits, so that a backend can put it
/// into the name of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Mode {
    /// To be alone.
    Exclusive,
    /// To be side by side with other shared contenders.
    Shared,
    /// To have `count` of the `limit` permits of a semaphore. Both are at least 1 and `count` is at most `limit`.
    Permits {
        /// How many permits.
        count: u32,
        /// How many the semaphore has, as this contender believes.
        limit: u32,
        /// Whether the contender says that it has them. It says so only where somebody waits to see it, and it decides
        /// nothing: whether it has them follows from the queue.
        granted: bool,
    },
}

impl Mode {
    /// Whether an entry of this mode claims the same as one of the other: both are, but for what a semaphore's contender
    /// says of being granted, equal.
    pub(crate) fn requests_same_as(self, other: Mode) -> bool {
        let claim = |mode| match mode {
            Mode::Permits { count, limit, .. } => Mode::Permits { count, limit, granted: false },
            other => other,
        };
        claim(self) == claim(other)
    }

    /// How many permits of a semaphore with `limit` of them a contender of this mode takes. One that has another idea of what
    /// the queue is for takes them all: nobody is granted beside it.
    pub(crate) fn weight(self, limit: u32) -> u64 {
        match self {
            Mode::Permits { count, limit: theirs, .. } if theirs == limit => count.into(),
            Mode::Permits { .. } | Mode::Exclusive | Mode::Shared => limit.into(),
        }
    }
}

impl fmt::Display for Mode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Mode::Exclusive => f.write_str("x"),
            Mode::Shared => f.write_str("s"),
            Mode::Permits { count, limit, granted } => {
                write!(f, "p{count}of{limit}{}", if *granted { "g" } else { "" })
            }
        }
    }
}

/// The text is not that of a [`Mode`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a mode is x, s, p<count>of<limit> or p<count>of<limit>g")]
pub struct ParseModeError;

impl FromStr for Mode {
    type Err = ParseModeError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mode = match text {
            "x" => Mode::Exclusive,
            "s" => Mode::Shared,
            _ => {
                let permits = text.strip_prefix('p').ok_or(ParseModeError)?;
                let (permits, granted) =
                    permits.strip_suffix('g').map_or((permits, false), |permits| (permits, true));
                let (count, limit) = permits.split_once("of").ok_or(ParseModeError)?;
                let number = |digits: &str| digits.parse::<u32>().map_err(|_| ParseModeError);
                Mode::Permits { count: number(count)?, limit: number(limit)?, granted }
            }
        };
        let sound = match mode {
            Mode::Permits { count, limit, .. } => count >= 1 && count <= limit,
            _ => true,
        };
        // Only the canonical text counts: "p+1of8" and "p01of8" would be second spellings.
        if sound && mode.to_string() == text { Ok(mode) } else { Err(ParseModeError) }
    }
}

/// Identifies one acquisition attempt, and so one entry of a queue.
///
/// It is the nonce of the session that makes the attempt and a number within that session; no two attempts
/// share one, and it is never used again after its entry was withdrawn. Its text is 32 lower-case hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct AttemptId {
    session_nonce: u64,
    number: u64,
}

impl AttemptId {
    /// The nonce of the session that made the attempt.
    pub fn session_nonce(self) -> u64 {
        self.session_nonce
    }

    /// What stands for the attempt behind another program's entry, in a queue in that program's [layout](crate::ForeignQueueLayout): always
    /// the same for the entry that `key` was when it was created with this `order`, and never that of another one.
    pub fn for_foreign_entry(key: &[u8], order: u64) -> Self {
        Self { session_nonce: SipHasher24::new_with_keys(0, 0).hash(key), number: order }
    }
}

impl fmt::Display for AttemptId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}{:016x}", self.session_nonce, self.number)
    }
}

impl fmt::Debug for AttemptId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

/// The text is not that of an [`AttemptId`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("an attempt id is 32 lower-case hexadecimal digits")]
pub struct ParseAttemptIdError;

impl FromStr for AttemptId {
    type Err = ParseAttemptIdError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        // By hand, for each look at a queue reads as many as there are contenders.
        let digits: &[u8; 32] = text.as_bytes().try_into().map_err(|_| ParseAttemptIdError)?;
        let id = digits.iter().try_fold(0_u128, |id, digit| match digit {
            b'0'..=b'9' => Ok(id << 4 | u128::from(digit - b'0')),
            b'a'..=b'f' => Ok(id << 4 | u128::from(digit - b'a' + 10)),
            _ => Err(ParseAttemptIdError),
        })?;
        Ok(Self { session_nonce: (id >> 64) as u64, number: id as u64 })
    }
}

/// Makes the attempt ids of one session.
#[derive(Debug)]
pub struct AttemptIds {
    session_nonce: u64,
    next: AtomicU64,
}

impl AttemptIds {
    /// Starts with a fresh random nonce.
    ///
    /// # Errors
    /// When the operating system has no randomness to give.
    pub fn new() -> std::io::Result<Self> {
        Self::with_random_source(&RandomSource::system())
    }

    /// The same, with a nonce of that source.
    ///
    /// # Errors
    /// As [`AttemptIds::new`].
    pub fn with_random_source(random_source: &RandomSource) -> std::io::Result<Self> {
        Ok(Self { session_nonce: random_source.next_u64()?, next: AtomicU64::new(1) })
    }

    /// An id that was never given before.
    pub fn next(&self) -> AttemptId {
        AttemptId { session_nonce: self.session_nonce, number: self.next.fetch_add(1, Ordering::Relaxed) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contenders_keep_order_membership_and_predecessors() {
        let ids = AttemptIds::new().unwrap();
        let [a, b, c] = [ids.next(), ids.next(), ids.next()];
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
        // Collected is inserted one after the other.
        let twice =
            [entry(a, 10), entry(b, 20), entry(a, 30), Contender { mode: Mode::Shared, ..entry(b, 20) }];
        let collected: Contenders = twice.into_iter().collect();
        assert_eq!(collected.iter().collect::<Vec<_>>(), [twice[3], twice[2]]);
        assert_eq!(collected.get(a), Some(twice[2]));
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
    fn text_reads_back_and_nothing_else_is_accepted() {
        let permits = |granted| Mode::Permits { count: 3, limit: 8, granted };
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
    fn admission_by_mode() {
        let permits = |count| Mode::Permits { count, limit: 3, granted: false };
        assert!(queue(&[]).admits(Mode::Exclusive));
        assert!(!queue(&[Mode::Shared]).admits(Mode::Exclusive));
        assert!(queue(&[Mode::Shared, Mode::Shared]).admits(Mode::Shared));
        assert!(!queue(&[Mode::Shared, Mode::Exclusive]).admits(Mode::Shared));
        assert!(queue(&[permits(1)]).admits(permits(2)));
        assert!(!queue(&[permits(1), permits(1)]).admits(permits(2)));
        assert!(!queue(&[Mode::Exclusive]).admits(permits(1)));
        let other = Mode::Permits { count: 1, limit: 4, granted: false };
        assert!(!queue(&[other]).admits(permits(1)), "they do not agree on the limit");
    }

    #[test]
    fn foreign_entry_id_depends_on_key_and_order() {
        let stranger = AttemptId::for_foreign_entry;
        assert_eq!(stranger(b"/a/1", 7), stranger(b"/a/1", 7));
        assert_ne!(stranger(b"/a/1", 7), stranger(b"/a/1", 8), "the key was created again");
        assert_ne!(stranger(b"/a/1", 7), stranger(b"/a/2", 7), "by one transaction");
        let known = stranger(b"/a/1", 7);
        assert_eq!(known.to_string(), "cc61805e9606c4920000000000000007", "in every process and version");
    }

    #[test]
    fn an_attempt_reads_back_and_nothing_else_is_accepted() {
        let ids = AttemptIds::new().unwrap();
        let (a, b) = (ids.next(), ids.next());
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
