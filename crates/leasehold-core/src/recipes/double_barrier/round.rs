//! The register value of a double barrier: the state of the latest round.

use bytes::Bytes;

use crate::contract::backend_error::{BackendError, BackendErrorKind};
use crate::contract::contenders::AttemptId;
use crate::contract::session::VersionedValue;

/// The newest round.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Round {
    /// The round number, starting at 1. Before the first round, this is 0.
    pub(super) number: u64,
    pub(super) phase: RoundPhase,
    /// The parties included in the round.
    pub(super) parties: Vec<AttemptId>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum RoundPhase {
    /// All parties have arrived and may be inside.
    Open,
    /// All parties have left.
    #[default]
    Done,
    /// A party was lost before all had arrived, or before all had left.
    Broken,
}

impl RoundPhase {
    fn text(self) -> &'static str {
        match self {
            RoundPhase::Open => "open",
            RoundPhase::Done => "done",
            RoundPhase::Broken => "broken",
        }
    }
}

impl Round {
    pub(super) fn includes(&self, attempt: AttemptId) -> bool {
        self.parties.contains(&attempt)
    }

    /// Returns `true` if `other` is this round, in any phase.
    pub(super) fn is_same_round(&self, other: &Round) -> bool {
        self.number == other.number && self.parties == other.parties
    }

    /// Encodes the round as text, readable with the service's own tools.
    pub(super) fn encode(&self) -> Bytes {
        let parties: Vec<_> = self.parties.iter().map(AttemptId::to_string).collect();
        format!("round={}&phase={}&parties={}", self.number, self.phase.text(), parties.join(",")).into()
    }

    /// Decodes the register. A missing register means round 0.
    pub(super) fn read(register: Option<&VersionedValue>) -> Result<Self, BackendError> {
        match register {
            None => Ok(Self::default()),
            Some(register) => Self::decode(&register.value).ok_or_else(|| {
                let message = "the double barrier's register has an invalid value";
                BackendError::new(BackendErrorKind::Corrupt, message)
            }),
        }
    }

    fn decode(value: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(value).ok()?;
        let field = |name: &str| text.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='));

        let phase = field("phase")?;
        let phase = [RoundPhase::Open, RoundPhase::Done, RoundPhase::Broken]
            .into_iter()
            .find(|known| known.text() == phase)?;

        let parties = match field("parties")? {
            "" => Vec::new(),
            parties => parties.split(',').map(|party| party.parse().ok()).collect::<Option<_>>()?,
        };

        let number = field("round")?.parse().ok()?;
        // The next round number must not overflow.
        if number == u64::MAX {
            return None;
        }
        Some(Self { number, phase, parties })
    }
}

/// Returns `true` if `value` is an encoded round.
pub(crate) fn is_round(value: &[u8]) -> bool {
    Round::decode(value).is_some()
}

/// Checks that a decoded round can have a successor and survives an encoding round trip.
#[cfg(any(test, fuzzing))]
pub(crate) fn check_double_barrier(bytes: &[u8]) -> bool {
    let Some(round) = Round::decode(bytes) else { return false };
    assert!(round.number < u64::MAX);
    assert_eq!(Round::decode(&round.encode()), Some(round));
    true
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::contract::contenders::AttemptIds;

    #[test]
    fn barrier_state_round_trips_and_foreign_values_are_rejected() {
        let ids = AttemptIds::new().unwrap();
        let register = |value: Bytes| VersionedValue { value, version: 1 };

        for phase in [RoundPhase::Open, RoundPhase::Done, RoundPhase::Broken] {
            for parties in [vec![], vec![ids.next()], vec![ids.next(), ids.next()]] {
                let round = Round { number: u64::MAX - 1, phase, parties };
                assert_eq!(Round::read(Some(&register(round.encode()))).unwrap(), round);
            }
        }
        assert_eq!(Round::read(None).unwrap(), Round::default());

        for foreign in [
            "",
            "7",
            "round=1&phase=ajar&parties=",
            "round=-1&phase=open&parties=",
            "round=18446744073709551615&phase=done&parties=",
            "\u{0}",
        ] {
            let error = Round::read(Some(&register(foreign.into()))).unwrap_err();
            assert_eq!(error.kind(), BackendErrorKind::Corrupt, "{foreign}");
        }

        let error = Round::read(Some(&register("round=1&phase=open&parties=a,b".into()))).unwrap_err();
        assert_eq!(error.kind(), BackendErrorKind::Corrupt);
    }

    #[test]
    fn barrier_state_keeps_its_stored_format() {
        const PARTIES: &str = "00000000000000070000000000000001,00000000000000080000000000000001";

        for (phase, text) in
            [(RoundPhase::Open, "open"), (RoundPhase::Done, "done"), (RoundPhase::Broken, "broken")]
        {
            let stored = format!("round=12&phase={text}&parties={PARTIES}");
            let parties = PARTIES.split(',').map(|party| party.parse().unwrap()).collect();
            let round = Round { number: 12, phase, parties };

            assert_eq!(round.encode(), stored);
            assert_eq!(Round::decode(stored.as_bytes()), Some(round));
        }
    }
}
