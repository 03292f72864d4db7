//! The timestamped log of a run, as lines and as a hash.

use std::collections::BTreeMap;
use std::fmt;
use std::hash::{DefaultHasher, Hasher};

use leasehold_core::backend::Clock;
use leasehold_core::backend::sync::Mutex;

/// A log of every call, system fault and step result.
pub(crate) struct Log {
    clock: Clock,
    state: Mutex<LogState>,
}

/// The content of a log.
#[derive(Default)]
pub(crate) struct LogState {
    pub(crate) hash: DefaultHasher,
    line: String,
    /// All lines, if requested.
    pub(crate) lines: Option<Vec<String>>,
    pub(crate) counts: Counts,
    pub(crate) faults: Counts,
    pub(crate) violations: Vec<Violation>,
}

/// Counters by name.
pub type Counts = BTreeMap<&'static str, u64>;

/// A broken promise.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// The promise's name in the guarantees.
    pub promise: String,
    /// The observed behaviour.
    pub description: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.promise, self.description)
    }
}

impl Log {
    pub(crate) fn new(clock: Clock, keep_lines: bool) -> Self {
        let state = LogState { lines: keep_lines.then(Vec::new), ..LogState::default() };
        Self { clock, state: Mutex::new(state) }
    }

    pub(crate) fn record(&self, what: fmt::Arguments<'_>) {
        self.state.lock().record(&self.clock, what);
    }

    pub(crate) fn count(&self, what: &'static str) {
        *self.state.lock().counts.entry(what).or_default() += 1;
    }

    /// Counts an injected fault.
    pub(crate) fn fault(&self, kind: &'static str) {
        *self.state.lock().faults.entry(kind).or_default() += 1;
    }

    pub(crate) fn record_violation(&self, promise: &'static str, what: fmt::Arguments<'_>) {
        let mut state = self.state.lock();
        state.record(&self.clock, format_args!("VIOLATED {promise}: {what}"));
        state.violations.push(Violation { promise: promise.to_owned(), description: what.to_string() });
    }

    /// Returns the content and clears the log.
    pub(crate) fn take(&self) -> LogState {
        std::mem::take(&mut *self.state.lock())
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
