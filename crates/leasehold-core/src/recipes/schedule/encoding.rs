//! The stored format of a schedule's state.
//!
//! The first line is `schedule/1`. Each line after that consists of a keyword and its values,
//! separated by spaces. Times are in milliseconds since the Unix epoch, and strings are
//! percent-encoded.
//!
//! | Line | Present |
//! |---|---|
//! | `timetable TEXT` | always |
//! | `next TIME` | always |
//! | `ready TIME` | always |
//! | `failures COUNT` | always |
//! | `former TEXT UNTIL` | for each earlier timetable with due occurrences |
//! | `rewound TIME` | for each correction of a time in the future |
//! | `begun DUE` | after the first run |
//! | `current DUE IS_EXTRA ATTEMPTS` | for an unsettled occurrence |
//! | `retry TIME` | while this occurrence waits |
//! | `claim ENTRY HOST START IS_REQUESTED` | while this occurrence runs |
//! | `paused` | while the schedule is paused |
//! | `requested TIME` | until a "run now" is served |
//! | `missed` | after skipping the latest or an already started occurrence, until a success |
//! | `lost ENTRY` | after a runner is lost, until the next attempt |
//! | `success DUE ATTEMPT HOST START END ERROR` | after a success |
//! | `failure DUE ATTEMPT HOST START END ERROR` | after a failure |
//! | `skip FIRST LAST` | after a skip |
//!
//! The decoder only accepts what the encoder would write, so a build never overwrites a line that
//! it doesn't understand.

use std::fmt::{Display, Write};
use std::iter::{Peekable, from_fn};
use std::str::{FromStr, Lines, Split};

use bytes::Bytes;
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};

use super::state::{Claim, FormerTimetable, Occurrence, Phase, RunRecord, SkippedRange, State};
use crate::client::key_handle::KeyHandle;
use crate::client::register::record::RegisterRecord;
use crate::error::{Error, ErrorKind};

const FORMAT_PREFIX: &str = "schedule/";
const FORMAT: u32 = 1;
const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'%');

/// The reason why a state cannot be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum DecodeError {
    #[error("the state is damaged; delete the schedule (`leasehold schedule delete`) to start afresh")]
    Damaged,
    #[error("the state has the newer format {0}; upgrade leasehold, or delete the schedule to start afresh")]
    Newer(u32),
}

/// Reads and decodes a schedule's register. Returns `None` if the register has no value.
///
/// # Errors
/// Same as [`KeyHandle::read_record`] and [`decode_state`].
pub(super) async fn read_state(
    register: &KeyHandle,
    operation: &'static str,
) -> Result<Option<State>, Error> {
    let stored = register.read_record(operation).await?;
    decode_state(register, operation, &stored)
}

/// Decodes the content of a schedule's register. Returns `None` if the register has no value.
///
/// # Errors
/// [`ErrorKind::Corrupt`] if the state is damaged, or has a newer format.
pub(super) fn decode_state(
    register: &KeyHandle,
    operation: &'static str,
    stored: &RegisterRecord,
) -> Result<Option<State>, Error> {
    let Some(value) = &stored.value else { return Ok(None) };
    match State::decode(value) {
        Ok(state) => Ok(Some(state)),
        Err(error) => Err(register.error(ErrorKind::Corrupt, operation, &error.to_string())),
    }
}

/// Returns `true` if `error` is about the register's contents rather than the service's reply.
pub(super) fn is_unreadable_state(error: &Error) -> bool {
    error.kind() == ErrorKind::Corrupt && error.backend_kind().is_none()
}

/// Returns `true` if `value` is a state that this build can read.
pub(crate) fn is_state(value: &[u8]) -> bool {
    State::decode(value).is_ok()
}

impl State {
    pub(super) fn encode(&self) -> Bytes {
        let mut writer = Writer { text: format!("{FORMAT_PREFIX}{FORMAT}\n") };
        writer.line("timetable", &[&self.timetable]);
        writer.line("next", &[&self.next]);
        writer.line("ready", &[&self.ready_since]);
        writer.line("failures", &[&self.failures]);

        for former in &self.former {
            writer.line("former", &[&former.text, &former.until]);
        }
        for time in &self.rewound {
            writer.line("rewound", &[time]);
        }
        if let Some(due) = &self.last_begun {
            writer.line("begun", &[due]);
        }
        if let Some(current) = &self.current {
            writer.occurrence(current);
        }
        if self.is_paused {
            writer.line("paused", &[]);
        }
        if let Some(time) = &self.requested_at {
            writer.line("requested", &[time]);
        }

        if self.has_missed {
            writer.line("missed", &[]);
        }
        if let Some(entry) = &self.lost_runner {
            writer.line("lost", &[entry]);
        }
        if let Some(run) = &self.last_success {
            writer.run("success", run);
        }
        if let Some(run) = &self.last_failure {
            writer.run("failure", run);
        }
        if let Some(skip) = &self.last_skip {
            writer.line("skip", &[&skip.first, &skip.last]);
        }
        writer.text.into()
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let text = String::from_utf8_lossy(bytes);
        let mut lines = text.lines();
        let format = lines.next().and_then(|line| line.strip_prefix(FORMAT_PREFIX)?.parse().ok());
        if let Some(format) = format
            && format > FORMAT
        {
            return Err(DecodeError::Newer(format));
        }

        // Comparing with the re-encoded state catches any unknown, malformed or out-of-order line.
        match Reader(lines.peekable()).state() {
            Some(state) if state.encode() == bytes => Ok(state),
            _ => Err(DecodeError::Damaged),
        }
    }
}

struct Writer {
    text: String,
}

impl Writer {
    fn line(&mut self, keyword: &str, values: &[&dyn Display]) {
        self.text.push_str(keyword);
        for value in values {
            // A write to a `String` cannot fail.
            let _ = write!(self.text, " {}", utf8_percent_encode(&value.to_string(), ESCAPED));
        }
        self.text.push('\n');
    }

    fn occurrence(&mut self, occurrence: &Occurrence) {
        self.line("current", &[&occurrence.due, &occurrence.is_extra, &occurrence.attempts]);

        match &occurrence.phase {
            Phase::Running(claim) => {
                self.line("claim", &[&claim.entry, &claim.host, &claim.started_at, &claim.is_requested]);
            }
            Phase::Waiting { until } => self.line("retry", &[until]),
        }
    }

    fn run(&mut self, keyword: &str, run: &RunRecord) {
        self.line(keyword, &[&run.due, &run.attempt, &run.host, &run.started_at, &run.ended_at, &run.error]);
    }
}

/// Reads lines in the order the encoder writes them. A malformed line is treated as absent.
struct Reader<'a>(Peekable<Lines<'a>>);

struct Values<'a>(Split<'a, char>);

impl<'a> Reader<'a> {
    fn state(&mut self) -> Option<State> {
        Some(State {
            timetable: self.value("timetable")?,
            next: self.value("next")?,
            ready_since: self.value("ready")?,
            failures: self.value("failures")?,
            former: from_fn(|| self.former()).collect(),
            rewound: from_fn(|| self.value("rewound")).collect(),
            last_begun: self.value("begun"),
            current: self.occurrence(),
            is_paused: self.line("paused").is_some(),
            requested_at: self.value("requested"),
            has_missed: self.line("missed").is_some(),
            lost_runner: self.value("lost"),
            last_success: self.run("success"),
            last_failure: self.run("failure"),
            last_skip: self.skip(),
        })
    }

    /// Consumes the next line if it starts with `keyword`.
    fn line(&mut self, keyword: &str) -> Option<Values<'a>> {
        let line = self.0.next_if(|line| line.split(' ').next() == Some(keyword))?;

        let mut words = line.split(' ');
        let _keyword = words.next();
        Some(Values(words))
    }

    fn value<T: FromStr>(&mut self, keyword: &str) -> Option<T> {
        self.line(keyword)?.next()
    }

    fn former(&mut self) -> Option<FormerTimetable> {
        let mut values = self.line("former")?;
        Some(FormerTimetable { text: values.next()?, until: values.next()? })
    }

    fn occurrence(&mut self) -> Option<Occurrence> {
        let mut values = self.line("current")?;
        let phase = match self.value("retry") {
            Some(until) => Phase::Waiting { until },
            None => Phase::Running(self.claim()?),
        };
        Some(Occurrence { due: values.next()?, is_extra: values.next()?, attempts: values.next()?, phase })
    }

    fn claim(&mut self) -> Option<Claim> {
        let mut values = self.line("claim")?;
        Some(Claim {
            entry: values.next()?,
            host: values.next()?,
            started_at: values.next()?,
            is_requested: values.next()?,
        })
    }

    fn run(&mut self, keyword: &str) -> Option<RunRecord> {
        let mut values = self.line(keyword)?;
        Some(RunRecord {
            due: values.next()?,
            attempt: values.next()?,
            host: values.next()?,
            started_at: values.next()?,
            ended_at: values.next()?,
            error: values.next()?,
        })
    }

    fn skip(&mut self) -> Option<SkippedRange> {
        let mut values = self.line("skip")?;
        Some(SkippedRange { first: values.next()?, last: values.next()? })
    }
}

impl Values<'_> {
    fn next<T: FromStr>(&mut self) -> Option<T> {
        percent_decode_str(self.0.next()?).decode_utf8().ok()?.parse().ok()
    }
}

/// Checks that re-encoding a decoded state produces the original bytes.
#[cfg(any(test, fuzzing))]
pub(crate) fn check_schedule(bytes: &[u8]) -> bool {
    let Ok(state) = State::decode(bytes) else { return false };
    assert_eq!(state.encode(), bytes);
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A sample of format 1, which later builds must still be able to read.
    const FULL: &str = "schedule/1\n\
        timetable 30%202%20*%20*%20*%20Europe/Berlin\nnext 9000\nready 5000\nfailures 2\n\
        former every%201s 9500\nformer every%202s 9900\nrewound 70000\nbegun 8000\ncurrent 8000 false 1\n\
        retry 8700\npaused\nrequested 8800\nmissed\nlost 0123456789abcdef0123456789abcdef\n\
        success 1000 1 web-2 1001 1500 \nfailure 8000 1 web%201 8001 8600 disk%0A100%25%20voll%C3%BC\n\
        skip 2000 7000\n";

    #[test]
    fn fully_populated_state_round_trips() {
        let state = State::decode(FULL.as_bytes()).unwrap();
        assert_eq!(state.timetable, "30 2 * * * Europe/Berlin");
        assert_eq!(state.last_failure.as_ref().unwrap().error, "disk\n100% vollü");
        assert_eq!(state.encode(), FULL);
        assert!(state.running().is_none());

        let claim = "claim 0123456789abcdef0123456789abcdef web%201 8001 true";
        let running = State::decode(FULL.replace("retry 8700", claim).as_bytes()).unwrap();
        assert_eq!(running.running().unwrap().1.host, "web 1");
    }

    #[test]
    fn unknown_or_malformed_lines_are_rejected() {
        for text in [
            "",
            &FULL[..FULL.len() - 1],
            &format!("{FULL}colour red\n"),
            &FULL.replace("begun 8000", "begun soon"),
            &FULL.replace("next 9000", "next 99999999999999999"),
            &FULL.replace("paused", "paused by-ops"),
        ] {
            assert_eq!(State::decode(text.as_bytes()), Err(DecodeError::Damaged), "{text}");
        }
        assert_eq!(State::decode(b"schedule/2\n\xff"), Err(DecodeError::Newer(2)));
    }
}
