//! Searching for due times without enumerating the missed occurrences.

use std::time::Duration;

use super::state::FormerTimetable;
use super::timetable::Timetable;
use super::wall_time::WallTime;

/// A job's due times, which follow each former timetable until it was replaced, and the current one
/// after that.
pub(super) struct Timeline<'a> {
    current: &'a Timetable,
    changes: Vec<Change>,
}

struct Change {
    time: WallTime,
    /// `None` if this process cannot read the former timetable.
    former: Option<Timetable>,
}

impl<'a> Timeline<'a> {
    pub(super) fn new(current: &'a Timetable, former: &[FormerTimetable]) -> Self {
        let change =
            |former: &FormerTimetable| Change { time: former.until, former: Timetable::parse(&former.text) };
        Self { current, changes: former.iter().map(change).collect() }
    }

    /// Returns the first due time after `time`.
    pub(super) fn after(&self, mut time: WallTime) -> WallTime {
        for change in &self.changes {
            if let Some(former) = &change.former {
                let due = former.after(time);
                if due <= change.time {
                    return due;
                }
            }
            time = time.max(change.time);
        }
        self.current.after(time)
    }

    /// Returns the last due time in `first..=end`. `first` must be a due time, and not after `end`.
    ///
    /// Steps back from `end` in growing windows, and then bisects.
    pub(super) fn last(&self, first: WallTime, end: WallTime) -> WallTime {
        // The result is always in `found..=bound`.
        let mut found = first;
        let mut bound = end.min(WallTime::NEVER - WallTime::TICK);
        let mut window = self.min_gap();
        while self.after(found) <= bound {
            let middle = found + bound.since(found) / 2;
            let probe = middle.max(bound - window);

            let due = self.after(probe);
            if due <= bound {
                found = due;
            } else {
                bound = probe;
                window = window.saturating_mul(2);
            }
        }
        found
    }

    /// Returns the oldest of the last `count` due times in `first..=end`, or `None` if there are
    /// fewer. `first` must be a due time.
    pub(super) fn oldest_of_last(&self, count: u32, first: WallTime, end: WallTime) -> Option<WallTime> {
        // A gap can only be shorter than the minimum where the timetable changes.
        let full_gaps = count.saturating_sub(1 + self.changes.len() as u32);
        let shortest_span = self.min_gap().saturating_mul(full_gaps);
        if first > end || end.since(first) < shortest_span {
            return None;
        }

        let mut oldest = self.last(first, end);
        for _ in 1..count {
            if oldest == first {
                return None;
            }
            oldest = self.last(first, oldest - WallTime::TICK);
        }
        Some(oldest)
    }

    fn min_gap(&self) -> Duration {
        let former = self.changes.iter().flat_map(|change| &change.former);
        former.map(Timetable::min_gap).fold(self.current.min_gap(), Duration::min)
    }
}

#[cfg(test)]
mod tests {
    use std::iter::successors;

    use proptest::prelude::*;

    use super::*;

    fn every(millis: u64) -> Timetable {
        Timetable::every(Duration::from_millis(millis)).unwrap()
    }

    proptest! {
        #[test]
        fn search_matches_brute_force_enumeration(
            periods in [1..300_u64, 1..300_u64],
            change in 0..2000_u64,
            end in 0..2000_u64,
            count in 1..12_u32,
        ) {
            let current = every(periods[0]);
            let former = FormerTimetable { text: every(periods[1]).to_string(), until: WallTime::from_millis(change) };
            let timeline = Timeline::new(&current, &[former]);
            let first = timeline.after(WallTime::from_millis(0));
            let end = WallTime::from_millis(end);

            let all = successors(Some(first), |due| Some(timeline.after(*due)));
            let all: Vec<_> = all.take_while(|due| *due <= end).collect();
            let expected = all.len().checked_sub(count as usize).map(|index| all[index]);
            prop_assert_eq!(timeline.oldest_of_last(count, first, end), expected);
        }
    }

    /// Enumerating these due times would take forever.
    #[test]
    fn search_handles_huge_ranges_without_enumerating_them() {
        let timetable = every(1);
        let timeline = Timeline::new(&timetable, &[]);
        let first = WallTime::from_millis(1);
        let end = WallTime::NEVER - Duration::from_secs(1);

        assert_eq!(timeline.oldest_of_last(3, first, end), Some(end - 2 * WallTime::TICK));
        assert_eq!(timeline.oldest_of_last(u32::MAX, first, first + Duration::from_secs(4_000_000)), None);
    }

    /// Searches back from December when the job has been due every second of January for thousands
    /// of years.
    #[cfg(feature = "cron")]
    #[test]
    fn search_handles_bursty_timetables_without_enumerating_them() {
        let timetable = Timetable::cron("* * * * 1 *", "UTC").unwrap();
        let timeline = Timeline::new(&timetable, &[]);
        let at = |text| WallTime::from(humantime::parse_rfc3339(text).unwrap());

        let oldest = timeline.oldest_of_last(2, at("1971-01-01T00:00:00Z"), at("4027-12-24T18:00:00Z"));
        assert_eq!(oldest, Some(at("4027-01-31T23:59:58Z")));
    }
}
