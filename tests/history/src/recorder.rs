//! Recording of a history during a run.
//!
//! # Implementation
//!
//! 1. The clock is read under the sink's lock, so a sink's events are in time order. Events with
//!    equal times, common with paused clocks, keep their true order.
//! 2. An operation's start is recorded before the request and its end after the reply, so it must
//!    have taken effect between the two events.
//! 3. Each event reaches a file in a single write, which the kernel keeps if the process is then
//!    killed. A kill can truncate only the last line, which the reader skips.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use leasehold_core::backend::sync::Mutex;
use leasehold_core::backend::{Clock, Liveness, LivenessCell, Timestamp};

use super::call::{Call, Outcome};
use super::event::{Event, EventKind, OpId};

/// The event recorder of a process. Cheap to clone and to share between tasks and threads.
///
/// All recording methods can panic like [`record`](Recorder::record).
#[derive(Debug, Clone)]
pub struct Recorder {
    process: Arc<str>,
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    clock: Clock,
    last: AtomicU64,
    sink: Mutex<Sink>,
}

#[derive(Debug)]
enum Sink {
    Memory(Vec<Event>),
    File(File),
}

impl Recorder {
    /// Keeps the events in memory. `clock` must be the backend's clock, which measures deadlines.
    pub fn in_memory(process: &str, clock: Clock) -> Self {
        Self::with(process, clock, Sink::Memory(Vec::new()))
    }

    /// Appends the events to a file as JSON lines. The processes of a host share [`Clock::system`],
    /// so their files form one history.
    ///
    /// # Errors
    /// Fails if the file cannot be opened.
    pub fn to_file(process: &str, clock: Clock, path: &Path) -> io::Result<Self> {
        let file = OpenOptions::new().create(true).append(true).open(path)?;
        Ok(Self::with(process, clock, Sink::File(file)))
    }

    fn with(process: &str, clock: Clock, sink: Sink) -> Self {
        let shared = Shared { clock, last: AtomicU64::new(0), sink: Mutex::new(sink) };
        Self { process: process.into(), shared: Arc::new(shared) }
    }

    /// Returns a recorder for another process in the same history.
    pub fn process(&self, process: &str) -> Self {
        Self { process: process.into(), shared: Arc::clone(&self.shared) }
    }

    /// Records an event at the current time.
    ///
    /// # Panics
    /// If the file cannot be written: a history with holes proves nothing.
    pub fn record(&self, what: EventKind) {
        let mut sink = self.shared.sink.lock();
        let at = self.nanos(self.shared.clock.now());
        let event = Event { at, process: self.process.to_string(), kind: what };
        match &mut *sink {
            Sink::Memory(events) => events.push(event),
            Sink::File(file) => file.write_all(event.to_line().as_bytes()).expect("the history is written"),
        }
    }

    /// Records the start of an operation and returns its number. Send the request afterwards.
    pub fn invoke(&self, call: Call) -> OpId {
        let op = self.next_id();
        self.record(EventKind::Invoke { op, call });
        op
    }

    /// Records the success of an operation.
    pub fn ok(&self, op: OpId, outcome: Outcome) {
        self.record(EventKind::Ok { op, outcome });
    }

    /// Records that an operation failed without effect.
    pub fn fail(&self, op: OpId, error: impl ToString) {
        self.record(EventKind::Fail { op, error: error.to_string() });
    }

    /// Records that an operation's outcome is unknown.
    pub fn info(&self, op: OpId, error: impl ToString) {
        self.record(EventKind::Info { op, error: error.to_string() });
    }

    /// Records a session's liveness until the session is lost or dropped. Only observes `cell`, and
    /// does not detect a passed deadline itself.
    ///
    /// # Cancel safety
    /// Dropping the future stops the recording.
    pub async fn record_session(self, session: String, cell: Arc<LivenessCell>) {
        let mut states = cell.subscribe();
        drop(cell);

        let mut written = None;
        loop {
            match *states.borrow_and_update() {
                Liveness::Live { until } | Liveness::Suspect { until } => {
                    if written != Some(until) {
                        written = Some(until);
                        let until = self.nanos(until);
                        self.record(EventKind::SessionLive { session: session.clone(), until });
                    }
                }
                Liveness::Lost(reason) => {
                    let reason = format!("{reason:?}");
                    return self.record(EventKind::SessionLost { session, reason });
                }
            }

            if states.changed().await.is_err() {
                return;
            }
        }
    }

    /// Returns a new number for an operation or a fault.
    pub fn next_id(&self) -> u64 {
        self.shared.last.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Converts a time on the recorder's clock, such as a deadline, to history time.
    pub fn nanos(&self, time: Timestamp) -> u64 {
        u64::try_from(time.since_origin().as_nanos()).unwrap_or(u64::MAX)
    }

    /// Returns the events of all processes sharing this sink. Empty if the sink is a file.
    pub fn events(&self) -> Vec<Event> {
        match &*self.shared.sink.lock() {
            Sink::Memory(events) => events.clone(),
            Sink::File(_) => Vec::new(),
        }
    }
}
