//! The log of a run: all that happened, with the time, as lines and as a hash.

use std::collections::BTreeMap;
use std::fmt;
use std::hash::{DefaultHasher, Hasher};

use leasehold_core::Clock;
use leasehold_core::sync::Mutex;

/// Every call, every disturbance and what came of the steps.
pub(crate) struct Log {
    clock: Clock,
    state: Mutex<LogState>,
}

#[derive(Default)]
struct LogState {
    hash: DefaultHasher,
    line: String,
    /// All of them, where somebody wants to read them.
    lines: Option<Vec<String>>,
    counts: Counts,
    faults: Counts,
    violations: Vec<Violation>,
}

/// How often what happened.
pub type Counts = BTreeMap<&'static str, u64>;

/// A promise that was not kept.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// Which, by its name in the guarantees.
    pub promise: String,
    /// What happened instead.
    pub description: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.promise, self.description)
    }
}

/// What is left of a log.
pub(crate) struct LogSummary {
    pub(crate) hash: u64,
    pub(crate) lines: Vec<String>,
    pub(crate) counts: Counts,
    pub(crate) faults: Counts,
    pub(crate) violations: Vec<Violation>,
}

impl Log {
    pub(crate) fn new(clock: Clock, keep_lines: bool) -> Self {
        let state = LogState { lines: keep_lines.then(Vec::new), ..LogState::default() };
        Self { clock, state: Mutex::new(state) }
    }

    /// Writes something down.
    pub(crate) fn record(&self, what: fmt::Arguments<'_>) {
        self.state.lock().record(&self.clock, what);
    }

    /// Counts something.
    pub(crate) fn count(&self, what: &'static str) {
        *self.state.lock().counts.entry(what).or_default() += 1;
    }

    /// Counts something that went wrong.
    pub(crate) fn fault(&self, kind: &'static str) {
        *self.state.lock().faults.entry(kind).or_default() += 1;
    }

    /// Writes down that a promise was not kept.
    pub(crate) fn record_violation(&self, promise: &'static str, what: fmt::Arguments<'_>) {
        let mut state = self.state.lock();
        state.record(&self.clock, format_args!("VIOLATED {promise}: {what}"));
        state.violations.push(Violation { promise: promise.to_owned(), description: what.to_string() });
    }

    /// Ends it.
    pub(crate) fn take(&self) -> LogSummary {
        let state = std::mem::take(&mut *self.state.lock());
        LogSummary {
            hash: state.hash.finish(),
            lines: state.lines.unwrap_or_default(),
            counts: state.counts,
            faults: state.faults,
            violations: state.violations,
        }
    }
}

impl LogState {
    fn record(&mut self, clock: &Clock, what: fmt::Arguments<'_>) {
        use fmt::Write;
        self.line.clear();
        let micros = clock.now().since_origin().as_micros();
        write!(self.line, "{:>6}.{:03} {what}", micros / 1000, micros % 1000).expect("text can be written");
        self.hash.write(self.line.as_bytes());
        self.hash.write_u8(b'\n');
        if let Some(lines) = &mut self.lines {
            lines.push(self.line.clone());
        }
    }
}
