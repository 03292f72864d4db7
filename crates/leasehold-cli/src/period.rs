//! The parser for `cron --every`.

use std::time::Duration;

use leasehold::config::parse_duration;

const CALENDAR_HINT: &str = "months and years vary in length, so use --schedule @monthly, @yearly or a \
    cron expression, together with --zone";

/// The usual ways to write a month or a year, in lower case and without a plural s.
const CALENDAR_UNITS: [&str; 10] =
    ["mo", "mon", "mth", "month", "monthly", "y", "yr", "year", "yearly", "annually"];

/// Parses a duration that has no months or years. [`parse_duration`] gives those their average
/// length, which would move a job to another day and hour with every run.
pub(crate) fn parse_period(text: &str) -> Result<Duration, String> {
    let units: Vec<_> = text.split(|character: char| !character.is_alphabetic()).collect();
    if units.iter().copied().any(is_calendar_unit) {
        return Err(CALENDAR_HINT.to_owned());
    }

    let minutes = text.replace('M', "m");
    if units.contains(&"M") && parse_duration(&minutes).is_ok() {
        return Err(format!("the unit M is ambiguous; write {minutes:?} for minutes; {CALENDAR_HINT}"));
    }

    parse_duration(text).map_err(|error| error.to_string())
}

fn is_calendar_unit(unit: &str) -> bool {
    CALENDAR_UNITS.contains(&unit.to_lowercase().trim_end_matches('s'))
}
