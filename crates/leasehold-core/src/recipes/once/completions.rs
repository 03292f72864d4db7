//! The register format of completed runs.
//!
//! Each run is a line: `occurrence=<text>&at=<milliseconds since
//! 1970>&by=<attempt>&result=<bytes>`. Fields are percent-encoded, so the service's own tools can
//! display them. An empty occurrence means a non-recurring job. Unknown fields from later versions
//! are ignored.
//!
//! Only the attempt identifies the runner: two runners may produce the same result in the same
//! millisecond.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, percent_encode};

use crate::contract::contenders::AttemptId;

/// The number of latest occurrences kept regardless of the retention. A clock far ahead must not
/// prune recent runs.
pub(crate) const MIN_KEPT_RUNS: usize = 10;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CompletedRun {
    /// The occurrence, or empty for a non-recurring job.
    pub(crate) occurrence: String,
    /// The completion time by the runner's wall clock.
    pub(crate) completed_at: SystemTime,
    /// The attempt of the runner's queue entry.
    pub(crate) attempt: AttemptId,
    pub(crate) result: Bytes,
}

/// The completed runs, unordered.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Completions(Vec<CompletedRun>);

impl Completions {
    /// Decodes a register's value. Returns `None` for a foreign value.
    pub(crate) fn decode(value: Option<&Bytes>) -> Option<Self> {
        let Some(value) = value else { return Some(Self::default()) };
        let text = std::str::from_utf8(value).ok()?;
        text.lines().map(CompletedRun::decode).collect::<Option<_>>().map(Self)
    }

    pub(crate) fn encode(&self) -> Bytes {
        self.0.iter().map(CompletedRun::encode).collect::<String>().into()
    }

    pub(crate) fn find(&self, occurrence: &str) -> Option<&CompletedRun> {
        self.0.iter().find(|done| done.occurrence == occurrence)
    }

    pub(crate) fn add(&mut self, done: CompletedRun) {
        self.0.push(done);
    }

    /// Removes the occurrences completed more than `retention` before `now`. Always keeps the
    /// latest occurrences and the non-recurring run.
    pub(crate) fn prune(&mut self, now: SystemTime, retention: Duration) {
        // On underflow, no run is old enough.
        let Some(horizon) = now.checked_sub(retention) else { return };
        self.0.sort_by_key(|done| std::cmp::Reverse(done.completed_at));
        let mut occurrences = 0;
        self.0.retain(|done| {
            occurrences += usize::from(!done.occurrence.is_empty());
            done.occurrence.is_empty() || occurrences <= MIN_KEPT_RUNS || done.completed_at >= horizon
        });
    }
}

impl CompletedRun {
    fn encode(&self) -> String {
        let millis = self.completed_at.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
        let (occurrence, result) = (encoded(self.occurrence.as_bytes()), encoded(&self.result));
        format!("occurrence={occurrence}&at={millis}&by={}&result={result}\n", self.attempt)
    }

    fn decode(line: &str) -> Option<Self> {
        let field = |name: &str| line.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='));
        Some(Self {
            occurrence: percent_decode_str(field("occurrence")?).decode_utf8().ok()?.into_owned(),
            completed_at: UNIX_EPOCH.checked_add(Duration::from_millis(field("at")?.parse().ok()?))?,
            attempt: field("by")?.parse().ok()?,
            result: percent_decode_str(field("result")?).collect::<Vec<u8>>().into(),
        })
    }
}

fn encoded(bytes: &[u8]) -> String {
    percent_encode(bytes, NON_ALPHANUMERIC).to_string()
}

/// Checks that decoded completions survive an encoding round trip.
#[cfg(any(test, fuzzing))]
pub(crate) fn check_completions(bytes: &[u8]) -> bool {
    let Some(completions) = Completions::decode(Some(&Bytes::copy_from_slice(bytes))) else { return false };
    assert_eq!(Completions::decode(Some(&completions.encode())), Some(completions));
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    const BY: &str = "00000000000000070000000000000001";
    const DAY: Duration = Duration::from_secs(24 * 60 * 60);

    fn day(number: u32) -> SystemTime {
        UNIX_EPOCH + DAY * number
    }

    fn done(occurrence: impl ToString, at: SystemTime) -> CompletedRun {
        let (by, result) = (BY.parse().unwrap(), Bytes::from_static(b"\xff\n&=done"));
        CompletedRun { occurrence: occurrence.to_string(), completed_at: at, attempt: by, result }
    }

    fn days(completions: &Completions) -> Vec<String> {
        let mut days: Vec<_> = completions.0.iter().map(|done| done.occurrence.clone()).collect();
        days.sort();
        days
    }

    #[test]
    fn completions_round_trip_and_foreign_values_are_rejected() {
        let completions = Completions(vec![
            done("", day(1)),
            done("2026-11-23", day(2)),
            done("naïve & a=b\n", UNIX_EPOCH),
        ]);
        assert_eq!(Completions::decode(Some(&completions.encode())), Some(completions));
        assert_eq!(Completions::decode(None), Some(Completions::default()));
        let decode = |value: &[u8]| Completions::decode(Some(&Bytes::copy_from_slice(value)));
        let line = |occurrence: &str, at: &str, by: &str| {
            format!("occurrence={occurrence}&at={at}&by={by}&result=&later=x\n")
        };
        for foreign in [
            "\n".to_owned(),
            "x".to_owned(),
            format!("occurrence=a&at=1&by={BY}"),
            "occurrence=a&at=1&result=".to_owned(),
            line("a", "x", BY),
            line("a", "1", "x"),
            line("%FF", "1", BY),
        ] {
            assert_eq!(decode(foreign.as_bytes()), None, "{foreign:?}");
        }
        assert_eq!(decode(b"\xff"), None);
        assert!(decode(line("a", "1", BY).as_bytes()).is_some());
    }

    #[test]
    fn prune_removes_old_runs_except_the_newest() {
        let all = |days: std::ops::Range<u32>| {
            Completions(days.map(|number| done(format!("{number:03}"), day(number))).collect())
        };
        let mut completions = all(100..130);
        completions.add(done("", day(1)));
        completions.prune(day(129), DAY * 15);
        let expected: Vec<_> =
            std::iter::once(String::new()).chain((114..130).map(|n| format!("{n:03}"))).collect();
        assert_eq!(days(&completions), expected);
        // A clock that is years ahead.
        completions.prune(day(9999), DAY);
        let expected: Vec<_> =
            std::iter::once(String::new()).chain((120..130).map(|n| format!("{n:03}"))).collect();
        assert_eq!(days(&completions), expected, "the newest {MIN_KEPT_RUNS} stay");
        // A clock that is years behind, and an unlimited retention.
        for (now, retention) in [(day(2), DAY), (day(9999), Duration::MAX)] {
            let mut completions = all(100..130);
            completions.prune(now, retention);
            assert_eq!(days(&completions).len(), 30);
        }
    }
}
