//! The due times of a schedule.

use std::fmt;
#[cfg(feature = "cron")]
use std::sync::Arc;
use std::time::{Duration, SystemTime};

#[cfg(feature = "cron")]
use super::cron::CronRule;
use super::wall_time::WallTime;
use crate::error::{Error, ErrorKind};
use crate::url::duration::parse_duration;

const MAX_PERIOD: Duration = Duration::from_secs(100 * 365 * 24 * 60 * 60);

/// The due times of a [`Schedule`](crate::Schedule): a fixed period, or a cron expression.
///
/// `Display` writes `every 10m` or `30 2 * * * Europe/Berlin`.
#[derive(Clone)]
pub struct Timetable(Rule);

#[derive(Clone)]
enum Rule {
    Every {
        millis: u64,
    },
    #[cfg(feature = "cron")]
    Cron(Arc<CronRule>),
}

impl Timetable {
    /// Returns the multiples of `period` since 1970-01-01 00:00 UTC.
    ///
    /// So the start of a process does not matter: a period of an hour is due at each full hour, and
    /// a period of a day at midnight UTC.
    ///
    /// ```
    /// # use std::time::{Duration, UNIX_EPOCH};
    /// # fn main() -> Result<(), leasehold_core::Error> {
    /// let minutes = |count: u64| Duration::from_secs(60 * count);
    /// let timetable = leasehold_core::Timetable::every(minutes(10))?;
    /// assert_eq!(timetable.next_after(UNIX_EPOCH + minutes(25)), Some(UNIX_EPOCH + minutes(30)));
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// [`ErrorKind::InvalidArgument`] unless `period` is a whole number of milliseconds, above zero
    /// and up to 100 years.
    pub fn every(period: Duration) -> Result<Self, Error> {
        let refuse = |problem| Err(Error::new(ErrorKind::InvalidArgument, "timetable", problem));
        if period.is_zero() {
            return refuse("the period must not be zero");
        }
        if !period.subsec_nanos().is_multiple_of(1_000_000) {
            return refuse("the period must be a whole number of milliseconds");
        }
        if period > MAX_PERIOD {
            return refuse("the period must be at most 100 years");
        }

        Ok(Self(Rule::Every { millis: period.as_millis() as u64 }))
    }

    /// Returns the times of a cron expression in a time zone. Needs the feature `cron`.
    ///
    /// `expression` has the fields of a crontab: minute, hour, day of the month, month and weekday.
    /// `zone` is a name from the IANA database, such as
    /// `Europe/Berlin` or `UTC`.
    ///
    /// | Expression | Due |
    /// |---|---|
    /// | `30 2 * * *` | daily at 02:30 |
    /// | `*/15 9-17 * * 1-5` | each quarter of an hour from 09:00 to 17:45, Monday to Friday |
    /// | `0 0 1 * *` or `@monthly` | at the start of each month |
    /// | `0 18 L * *` | at 18:00 on the last day of each month |
    /// | `0 0 13 * FRI` | on each 13th, and on each Friday |
    ///
    /// Sunday is 0 or 7. In the time of day, `0/5` means `*/5`. The crate
    /// [croner](https://docs.rs/croner) has the whole syntax.
    ///
    /// # Six fields
    ///
    /// A further first field counts seconds, as in Quartz and Spring. These schedulers read two
    /// forms differently than a crontab, so both forms are refused with six fields:
    ///
    /// - A weekday as a number, because Sunday is 1 in Quartz. Write its name.
    /// - A day of the month together with a weekday, because Spring requires both to match. Write
    ///   `SAT#1` for the first Saturday, or `+SAT` to require both.
    ///
    /// # Summer time
    ///
    /// The rules are those of cron(8). A job without `*` or `0/n` in its time of day, such as
    /// `30 2-23/12 * * *`, runs once on the day of a change: directly after a skipped hour, and in
    /// the first pass of a repeated hour. Any other job follows the clock, so an hourly job runs 23
    /// or 25 times on that day.
    ///
    /// The zone's rules come from the system's database, and are read once, by this call.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidArgument`] for a wrong or ambiguous expression, a date that never comes,
    /// or an unknown zone. [`ErrorKind::InvalidConfig`] if the system has no zone database. The
    /// message names the field.
    #[cfg(feature = "cron")]
    pub fn cron(expression: impl AsRef<str>, zone: impl AsRef<str>) -> Result<Self, Error> {
        let rule = CronRule::new(expression.as_ref(), zone.as_ref())?;
        rule.check_unambiguous()?;
        Ok(Self(Rule::Cron(Arc::new(rule))))
    }

    /// Returns `true` for a cron expression with six fields, of which the first counts seconds.
    ///
    /// A schedule says so at its start, because a surplus `*` makes a daily job hourly.
    pub fn counts_seconds(&self) -> bool {
        match &self.0 {
            Rule::Every { .. } => false,
            #[cfg(feature = "cron")]
            Rule::Cron(rule) => rule.counts_seconds(),
        }
    }

    /// Returns the first due time after `time`. Returns `None` only thousands of years from now.
    pub fn next_after(&self, time: SystemTime) -> Option<SystemTime> {
        let next = self.after(time.into());
        if next == WallTime::NEVER { None } else { Some(next.into()) }
    }

    /// Writes `time` by RFC 3339 in the timetable's zone, such as `2027-03-28T03:00:00+02:00`. The
    /// zone of a fixed period is UTC.
    ///
    /// The first ten characters are the local date, for example for the name of a daily report.
    pub fn format_time(&self, time: SystemTime) -> String {
        let time = WallTime::from(time);
        #[cfg(feature = "cron")]
        if let Rule::Cron(rule) = &self.0
            && let Some(text) = rule.format_time(time)
        {
            return text;
        }

        match time.as_millis() % 1000 {
            0 => humantime::format_rfc3339_seconds(time.into()).to_string(),
            _ => humantime::format_rfc3339_millis(time.into()).to_string(),
        }
    }

    /// Reverses `Display`. Returns `None` if this build or this host cannot read `text`.
    pub(super) fn parse(text: &str) -> Option<Self> {
        if let Some(period) = text.strip_prefix("every ") {
            return Self::every(parse_duration(period).ok()?).ok();
        }

        #[cfg(feature = "cron")]
        if let Some((expression, zone)) = text.rsplit_once(' ') {
            // Version 0.2 has stored ambiguous expressions too.
            let rule = CronRule::new(expression, zone).ok()?;
            return Some(Self(Rule::Cron(Arc::new(rule))));
        }
        None
    }

    /// Returns the first due time after `time`, or [`WallTime::NEVER`].
    pub(super) fn after(&self, time: WallTime) -> WallTime {
        match &self.0 {
            Rule::Every { millis } => WallTime::from_millis((time.as_millis() / millis + 1) * millis),
            #[cfg(feature = "cron")]
            Rule::Cron(rule) => rule.after(time).unwrap_or(WallTime::NEVER),
        }
    }

    /// Returns a lower bound of the time between two due times.
    pub(super) fn min_gap(&self) -> Duration {
        match &self.0 {
            Rule::Every { millis } => Duration::from_millis(*millis),
            #[cfg(feature = "cron")]
            Rule::Cron(_) => Duration::from_secs(1),
        }
    }
}

impl fmt::Display for Timetable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const DAY_MILLIS: u64 = 24 * 60 * 60 * 1000;
        let duration = |millis| humantime::format_duration(Duration::from_millis(millis));
        match &self.0 {
            // `humantime` would write months of 30.44 days.
            Rule::Every { millis } => match (millis / DAY_MILLIS, millis % DAY_MILLIS) {
                (0, rest) => write!(f, "every {}", duration(rest)),
                (days, 0) => write!(f, "every {days}d"),
                (days, rest) => write!(f, "every {days}d {}", duration(rest)),
            },
            #[cfg(feature = "cron")]
            Rule::Cron(rule) => rule.fmt(f),
        }
    }
}

impl fmt::Debug for Timetable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Timetable({self})")
    }
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use super::*;

    #[test]
    fn a_period_reads_back_from_its_text() {
        for (millis, text) in [
            (250, "every 250ms"),
            (5_400_000, "every 1h 30m"),
            (45 * 86_400_000, "every 45d"),
            (86_401_000, "every 1d 1s"),
        ] {
            assert_eq!(Timetable::every(Duration::from_millis(millis)).unwrap().to_string(), text);
            assert_eq!(Timetable::parse(text).unwrap().min_gap(), Duration::from_millis(millis));
        }
    }

    #[test]
    fn a_wrong_period_is_refused_by_name() {
        for period in [Duration::ZERO, Duration::from_micros(1500), Duration::from_secs(u64::MAX)] {
            let error = Timetable::every(period).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::InvalidArgument);
            assert!(error.detail().starts_with("the period must"), "{error}");
        }
    }

    #[test]
    fn no_time_of_the_system_makes_a_timetable_fail() {
        let second = Duration::from_secs(1);
        let timetable = Timetable::every(second).unwrap();
        let far = UNIX_EPOCH + Duration::from_secs(1 << 39);

        assert_eq!(timetable.next_after(UNIX_EPOCH - second), Some(UNIX_EPOCH + second));
        assert_eq!(timetable.next_after(far), None);
        assert_eq!(timetable.format_time(far), "9999-12-31T23:59:59.999Z");
        assert_eq!(timetable.format_time(UNIX_EPOCH), "1970-01-01T00:00:00Z");
    }
}
