//! Detects diverged data from a server's count of digest mismatches.
//!
//! Every transaction carries a digest of the leader's data, which each server compares with its own
//! (`DataTree.compareDigest`). A server whose data differs therefore usually counts a mismatch on
//! every write, so we read the count before and after one. A count that stays put is inconclusive:
//! a healthy server can count some mismatches while it catches up from a snapshot that was taken
//! under load, but so does a server whose snapshot has lost a directory's children.
//!
//! A mismatch doesn't tell us which side is wrong, so the findings point to the guide for repair
//! instructions.

use leasehold_core::backend::{Finding, Severity};

/// Counts how often a server's data differed from its leader or log. Available since 3.6.
const METRIC: &str = "zk_digest_mismatches_count";

const ADVICE: &str = "the leader may be the faulty server, so read \"Diverged data\" in the ZooKeeper guide (leasehold::guide::zookeeper) before you delete any data";

/// Extracts the mismatch count from a response to `mntr`.
pub(super) fn parse_count(response: &str) -> Option<u64> {
    let text = response.lines().find_map(|line| line.strip_prefix(METRIC))?;

    // The Prometheus metrics provider prints the count with a fractional part.
    let whole_part = text.trim().split('.').next()?;
    whole_part.parse().ok()
}

/// The digest mismatches that a server has counted since it started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mismatches {
    /// The server did not report a count.
    Unknown,
    Zero,
    /// The count did not rise, or could not be read a second time.
    Past(u64),
    /// A standalone server never resyncs, and its count doesn't rise even if its data is damaged.
    Standalone(u64),
    Rising {
        before: u64,
        after: u64,
    },
}

impl Mismatches {
    /// Classifies the counts that a server reported before and after a write.
    pub(super) fn new(role: Option<&str>, before: Option<u64>, after: Option<u64>) -> Self {
        match (before, after) {
            (None, _) => Self::Unknown,
            (Some(count @ 1..), _) if role == Some("standalone") => Self::Standalone(count),
            (Some(before), Some(after)) if after > before => Self::Rising { before, after },
            (Some(0), _) => Self::Zero,
            (Some(count), _) => Self::Past(count),
        }
    }

    pub(super) fn finding(self) -> Option<Finding> {
        let finding = match self {
            Self::Zero => return None,
            Self::Unknown => Finding::new(
                Severity::Note,
                "diverged data cannot be detected: the server does not answer mntr with its digest mismatches",
                "set 4lw.commands.whitelist=srvr,mntr, and leave the server's metrics enabled",
            ),
            Self::Past(count) => Finding::new(
                Severity::Warning,
                format!(
                    "the server has counted digest mismatches, but no new ones were seen ({METRIC} is {count}): \
                     either it resynced from a snapshot under load, which is harmless, or its data has diverged"
                ),
                format!(
                    "watch whether the count rises, and compare the servers' nodes even if it doesn't; {ADVICE}"
                ),
            ),
            Self::Standalone(count) => Finding::new(
                Severity::Problem,
                format!("the server's data differs from its own log ({METRIC} is {count})"),
                "keep its data, because no other server has a copy; check the disk, and raise the epoch if you restore a backup",
            ),
            Self::Rising { before, after } => Finding::new(
                Severity::Problem,
                format!(
                    "the server's data differs from its leader's ({METRIC} rose from {before} to {after})"
                ),
                ADVICE,
            ),
        };
        Some(finding)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ensemble_digest_mismatches_are_a_problem_only_while_increasing() {
        for (role, before, after, expected) in [
            ("follower", Some(0), Some(0), None),
            ("follower", Some(0), Some(1), Some(Severity::Problem)),
            ("follower", Some(7), Some(9), Some(Severity::Problem)),
            ("follower", Some(7), Some(7), Some(Severity::Warning)),
            ("follower", Some(7), None, Some(Severity::Warning)),
            ("follower", None, None, Some(Severity::Note)),
            ("standalone", Some(0), Some(0), None),
            ("standalone", Some(7), Some(7), Some(Severity::Problem)),
        ] {
            let finding = Mismatches::new(Some(role), before, after).finding();

            assert_eq!(finding.map(|finding| finding.severity), expected, "{role}: {before:?}, {after:?}");
        }
    }

    #[test]
    fn mntr_responses_are_parsed() {
        let parsed = |count| parse_count(&format!("zk_server_state\tleader\n{METRIC}\t{count}\n"));

        assert_eq!(["0", "2", "2.0"].map(parsed), [Some(0), Some(2), Some(2)]);
        assert_eq!(parse_count("mntr is not executed because it is not in the whitelist.\n"), None);
    }
}
