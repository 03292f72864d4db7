//! The register value of a count-down latch.

use crate::client::register::record::RegisterRecord;

/// The latest round.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct LatchRound {
    /// The number of the first round, which identifies the latch until it is deleted.
    pub(super) first: u64,
    pub(super) number: u64,
    pub(super) count: u32,
    pub(super) remaining: u32,
}

/// The reason why a register does not match a latch.
pub(super) enum LatchConflict {
    Foreign,
    OtherCount(u32),
}

impl LatchRound {
    pub(super) fn first(number: u64, count: u32) -> Self {
        Self { first: number, number, count, remaining: count }
    }

    pub(super) fn next(self) -> Self {
        Self { number: self.number + 1, remaining: self.count, ..self }
    }

    /// Decodes the register. If it has no value, returns the first round with `count`.
    pub(super) fn from_record(record: &RegisterRecord, count: u32) -> Option<Self> {
        match &record.value {
            Some(value) => Self::decode(value),
            None => Some(Self::first(record.version, count)),
        }
    }

    pub(super) fn check_count(self, count: u32) -> Result<Self, LatchConflict> {
        if self.count == count { Ok(self) } else { Err(LatchConflict::OtherCount(self.count)) }
    }

    pub(super) fn encode(self) -> String {
        format!("first={}&round={}&count={}&left={}", self.first, self.number, self.count, self.remaining)
    }

    pub(super) fn decode(value: &[u8]) -> Option<Self> {
        let mut fields = std::str::from_utf8(value).ok()?.split('&');
        let mut field = |name: &str| fields.next()?.strip_prefix(name)?.strip_prefix('=');

        let first = field("first")?.parse().ok()?;
        let number = field("round")?.parse().ok()?;
        let count = field("count")?.parse().ok()?;
        let remaining = field("left")?.parse().ok()?;

        // The next round number must not overflow.
        if number == u64::MAX || count == 0 || remaining > count {
            return None;
        }
        Some(Self { first, number, count, remaining })
    }
}

/// Checks that a decoded round is valid and survives an encoding round trip.
#[cfg(any(test, fuzzing))]
pub(crate) fn check_latch(bytes: &[u8]) -> bool {
    let Some(round) = LatchRound::decode(bytes) else { return false };
    assert!(round.remaining <= round.count && round.number < u64::MAX);
    assert_eq!(LatchRound::decode(round.encode().as_bytes()), Some(round));
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latch_state_round_trips_and_foreign_values_are_rejected() {
        for round in [
            LatchRound { first: 1, number: 1, count: 3, remaining: 3 },
            LatchRound { first: 1, number: u64::MAX - 1, count: u32::MAX, remaining: 0 },
        ] {
            assert_eq!(LatchRound::decode(round.encode().as_bytes()), Some(round));
        }

        for foreign in [
            "",
            "3",
            "first=1&round=1&count=3",
            "first=1&round=1&count=3&left=4",
            "first=1&round=1&count=0&left=0",
            "count=3&left=1",
            "first=1&round=1&count=3&left=-1",
            "first=1&round=18446744073709551615&count=3&left=3",
        ] {
            assert_eq!(LatchRound::decode(foreign.as_bytes()), None, "{foreign}");
        }
    }

    #[test]
    fn latch_state_keeps_its_stored_format() {
        const STORED: &str = "first=7&round=9&count=3&left=2";
        let round = LatchRound { first: 7, number: 9, count: 3, remaining: 2 };

        assert_eq!(round.encode(), STORED);
        assert_eq!(LatchRound::decode(STORED.as_bytes()), Some(round));
    }
}
