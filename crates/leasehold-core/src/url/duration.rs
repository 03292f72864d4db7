//! The parser for durations in URLs and on the command line.

use std::time::Duration;

/// Parses a duration in the format used by URL options, such as `500ms`, `15s` or `1h 30m`.
///
/// ```
/// # extern crate leasehold_core as leasehold;
/// use std::time::Duration;
///
/// use leasehold::config::parse_duration;
///
/// assert_eq!(parse_duration("1m 30s"), Ok(Duration::from_secs(90)));
/// assert!(parse_duration("90").is_err());
/// assert!(parse_duration("5M").is_err(), "minutes or months");
/// ```
///
/// # Errors
/// Fails if `text` is not a duration or exceeds [`Duration::MAX`]. The unit `M` is also rejected,
/// because some programs read it as minutes and others as months.
pub fn parse_duration(text: &str) -> Result<Duration, ParseDurationError> {
    if !text.contains('M') {
        return sum_of_terms(text).ok_or(ParseDurationError(Reason::Malformed));
    }

    let minutes = text.replace('M', "m");
    let months = text.replace('M', "months");
    let is_ambiguous = sum_of_terms(&minutes).is_some() && sum_of_terms(&months).is_some();
    let reason = if is_ambiguous { Reason::Ambiguous { minutes, months } } else { Reason::Malformed };
    Err(ParseDurationError(reason))
}

/// The error returned by [`parse_duration`].
///
/// Its message suggests what to write instead.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(transparent)]
pub struct ParseDurationError(Reason);

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
enum Reason {
    #[error("expected a duration with a unit, such as 500ms, 15s or 1h30m")]
    Malformed,
    #[error("the unit M is ambiguous; write {minutes:?} for minutes or {months:?} for months")]
    Ambiguous { minutes: String, months: String },
}

fn sum_of_terms(text: &str) -> Option<Duration> {
    // `humantime` can panic if the sum of several terms overflows.
    terms(text).try_fold(Duration::ZERO, |sum, term| {
        let duration = humantime::parse_duration(term).ok()?;
        sum.checked_add(duration)
    })
}

/// Splits `1h 30m` into `1h ` and `30m`.
fn terms(text: &str) -> impl Iterator<Item = &str> {
    let mut rest = Some(text);
    std::iter::from_fn(move || {
        let text = rest.take()?;
        let unit_start = text.find(char::is_alphabetic).unwrap_or(text.len());
        let Some(unit_len) = text[unit_start..].find(|c: char| c.is_ascii_digit()) else {
            return Some(text);
        };

        let (term, later_terms) = text.split_at(unit_start + unit_len);
        rest = Some(later_terms);
        Some(term)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_parse_as_in_humantime_but_never_panic() {
        let longest = "18446744073709551615s";
        for text in ["", "0", "5", "s", "1.5s", "1h30m", " 1 h 2 µs ", "1h30", "1h.5s", "-1s", longest] {
            assert_eq!(parse_duration(text).ok(), humantime::parse_duration(text).ok(), "{text:?}");
        }
        assert!(parse_duration(&format!("{longest} 1000ms")).is_err());
    }

    #[test]
    fn uppercase_m_is_rejected_with_hints_for_minutes_and_months() {
        for (text, minutes, months) in [
            ("5M", "5m", "5months"),
            ("1h5M", "1h5m", "1h5months"),
            ("5M30s", "5m30s", "5months30s"),
            ("1h 5 M", "1h 5 m", "1h 5 months"),
        ] {
            let message = parse_duration(text).unwrap_err().to_string();
            let advice = format!("{minutes:?} for minutes or {months:?} for months");
            assert!(message.ends_with(&advice), "{message}");
            assert!(parse_duration(minutes).unwrap() < parse_duration(months).unwrap());
        }
    }

    #[test]
    fn malformed_durations_get_no_unit_hint() {
        for text in ["M", "5Ms", "5MS", "5Min", "5M5"] {
            assert_eq!(parse_duration(text), Err(ParseDurationError(Reason::Malformed)), "{text:?}");
        }
    }
}
