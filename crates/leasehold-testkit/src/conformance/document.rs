//! The table of behaviours by backend, with the skip reasons as footnotes.

use std::fmt::Write;

use super::skip_reasons::{SkipReasons, find_or_common};
use super::table::{behaviours, row};

/// Returns a Markdown table showing which behaviours are verified for each backend in `backends`.
///
/// `reasons_of` returns a backend's own skip reasons.
///
/// This function doesn't read any test results. To confirm that the table is accurate, check that
/// the [`BehaviourTable`](super::BehaviourTable) for a full run reports no errors.
pub fn document(backends: &[String], reasons_of: fn(&str) -> SkipReasons) -> String {
    let mut notes: Vec<&str> = Vec::new();

    let mut text = format!("| # | behaviour | {} |\n", backends.join(" | "));
    text.push_str(&"|---".repeat(backends.len() + 2));
    text.push_str("|\n");

    for (number, what) in behaviours() {
        let cells = backends.iter().map(|backend| {
            let Some(reason) = find_or_common(reasons_of(backend), number) else {
                return "yes".to_owned();
            };
            let place = notes.iter().position(|note| *note == reason).unwrap_or_else(|| {
                notes.push(reason);
                notes.len() - 1
            });
            format!("({})", place + 1)
        });
        text += &row(number, what, cells);
    }

    text.push('\n');
    for (note, place) in notes.iter().zip(1..) {
        let _ = writeln!(text, "{place}. {note}");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unproven_behaviours_share_one_footnote_per_reason() {
        fn reasons_of(backend: &str) -> SkipReasons {
            if backend == "one" { &[(67..=68, "it has no stream")] } else { &[] }
        }

        let text = document(&["one".into(), "two".into()], reasons_of);

        assert!(text.contains("| # | behaviour | one | two |\n|---|---|---|---|\n"), "{text}");
        assert!(text.contains("| 1 | only one of many contenders holds the lock | yes | yes |\n"), "{text}");
        let number = |row: &str| text.lines().find(|line| line.starts_with(row)).unwrap().to_owned();
        assert!(number("| 67 |").ends_with(") | yes |"), "{text}");
        assert_eq!(text.matches("has no stream").count(), 1, "{text}");
    }
}
