//! An ordered history that pairs the start and end of each operation.

use std::collections::HashMap;

use super::call::{Call, Outcome};
use super::event::{Event, EventKind, OpId};
use super::violation::{Violation, ViolationKind};

/// A point in a history. The index orders events with equal times.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Moment {
    pub(super) at: u64,
    pub(super) index: usize,
}

impl Moment {
    /// Returns the moment before all events at time `at`.
    pub(super) fn at(at: u64) -> Self {
        Self { at, index: 0 }
    }

    /// Returns the moment `by` nanoseconds later, after all events at that time. Returns `self` if
    /// `by` is 0.
    pub(super) fn later(self, by: u64) -> Self {
        if by == 0 { self } else { Self { at: self.at.saturating_add(by), index: usize::MAX } }
    }
}

/// The half-open interval `from..to`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Span {
    pub(super) from: Moment,
    pub(super) to: Moment,
}

impl Span {
    pub(super) fn overlaps(self, other: Span) -> bool {
        self.from < other.to && other.from < self.to
    }
}

/// The end state of an operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Completion {
    Done(Outcome),
    Failed(String),
    /// The operation may take effect at any time after its start. Contains the error, if any.
    Unknown(Option<String>),
}

#[derive(Debug, Clone)]
pub(super) struct Operation {
    pub(super) process: String,
    pub(super) id: OpId,
    pub(super) call: Call,
    pub(super) begin: usize,
    pub(super) end: Option<usize>,
    pub(super) completion: Completion,
}

/// The ordered events of a run, indexed for the checks.
#[derive(Debug, Default)]
pub struct History {
    events: Vec<Event>,
    operations: Vec<Operation>,
    by_id: HashMap<(String, OpId), usize>,
    pauses: HashMap<String, Vec<Span>>,
    kills: HashMap<String, usize>,
    malformed: Vec<(String, Vec<usize>)>,
}

impl History {
    /// Creates a history from ordered events, as returned by [`read_files`](super::read_files) and
    /// [`Recorder::events`](super::Recorder::events).
    pub fn new(events: Vec<Event>) -> Self {
        let mut history = Self::default();
        let mut before = 0;
        for (index, event) in events.iter().enumerate() {
            if event.at < before {
                history.malformed.push(("the event is older than the previous event".into(), vec![index]));
            }
            before = event.at;
            history.take(index, event);
        }
        history.events = events;
        history
    }

    fn take(&mut self, index: usize, event: &Event) {
        let process = &event.process;
        let malformed = match &event.kind {
            EventKind::Invoke { op, call } => self.begin(process, *op, call, index),
            EventKind::Ok { op, outcome } => self.end(process, *op, Completion::Done(outcome.clone()), index),
            EventKind::Fail { op, error } => self.end(process, *op, Completion::Failed(error.clone()), index),
            EventKind::Info { op, error } => {
                self.end(process, *op, Completion::Unknown(Some(error.clone())), index)
            }
            EventKind::Lost { hold, .. } => self.must_be_granted(process, *hold, index),
            EventKind::Paused { whom } => {
                let pauses = self.pauses.entry(whom.clone()).or_default();
                let from = Moment { at: event.at, index };
                let to = Moment { at: u64::MAX, index: usize::MAX };
                match pauses.last() {
                    Some(last) if last.to == to => {
                        Some(("the process is already paused".into(), vec![last.from.index, index]))
                    }
                    _ => {
                        pauses.push(Span { from, to });
                        None
                    }
                }
            }
            EventKind::Resumed { whom } => {
                match self.pauses.get_mut(whom).and_then(|pauses| pauses.last_mut()) {
                    Some(pause) if pause.to.at == u64::MAX => {
                        pause.to = Moment { at: event.at, index };
                        None
                    }
                    _ => Some(("the process was not paused".into(), vec![index])),
                }
            }
            EventKind::Killed { whom } => {
                self.kills.entry(whom.clone()).or_insert(index);
                None
            }
            _ => None,
        };

        self.malformed.extend(malformed);
    }

    fn begin(&mut self, process: &str, id: OpId, call: &Call, index: usize) -> Option<(String, Vec<usize>)> {
        if let Call::Release { hold } | Call::Downgrade { hold } = call
            && let Some(malformed) = self.must_be_granted(process, *hold, index)
        {
            return Some(malformed);
        }
        let known = self.by_id.insert((process.into(), id), self.operations.len());
        self.operations.push(Operation {
            process: process.into(),
            id,
            call: call.clone(),
            begin: index,
            end: None,
            completion: Completion::Unknown(None),
        });
        let known = &self.operations[known?];
        Some(("two operations have the same number".into(), vec![known.begin, index]))
    }

    fn end(
        &mut self,
        process: &str,
        id: OpId,
        completion: Completion,
        index: usize,
    ) -> Option<(String, Vec<usize>)> {
        let Some(place) = self.by_id.get(&(process.to_owned(), id)) else {
            return Some(("an operation ends that never began".into(), vec![index]));
        };
        let operation = &mut self.operations[*place];
        if let Some(end) = operation.end {
            return Some(("an operation ends twice".into(), vec![operation.begin, end, index]));
        }
        if let Completion::Done(outcome) = &completion
            && !fits(&operation.call, outcome)
        {
            return Some(("the outcome does not match the call".into(), vec![operation.begin, index]));
        }
        operation.end = Some(index);
        operation.completion = completion;
        None
    }

    fn must_be_granted(&self, process: &str, hold: OpId, index: usize) -> Option<(String, Vec<usize>)> {
        let granted = self.operation(process, hold).is_some_and(|operation| {
            matches!(operation.completion, Completion::Done(Outcome::Granted { .. }))
        });
        (!granted).then(|| ("the hold was never granted to the process".into(), vec![index]))
    }

    /// Returns the events in order.
    pub fn events(&self) -> &[Event] {
        &self.events
    }

    pub(super) fn operations(&self) -> &[Operation] {
        &self.operations
    }

    pub(super) fn operation(&self, process: &str, id: OpId) -> Option<&Operation> {
        self.by_id.get(&(process.to_owned(), id)).map(|place| &self.operations[*place])
    }

    pub(super) fn moment(&self, index: usize) -> Moment {
        Moment { at: self.events[index].at, index }
    }

    /// Returns the time of the last event.
    pub(super) fn last_at(&self) -> u64 {
        self.events.last().map_or(0, |event| event.at)
    }

    /// Returns the pauses of the process in order.
    pub(super) fn pauses(&self, process: &str) -> &[Span] {
        self.pauses.get(process).map_or(&[], Vec::as_slice)
    }

    /// Returns `true` if the process was paused at any time in `from..to`.
    pub(super) fn paused_between(&self, process: &str, from: Moment, to: Moment) -> bool {
        self.pauses(process).iter().any(|pause| pause.overlaps(Span { from, to }))
    }

    pub(super) fn killed(&self, process: &str) -> Option<usize> {
        self.kills.get(process).copied()
    }

    /// Returns the spans of faults, pauses and kills. Kills and instantaneous faults have empty
    /// spans.
    pub(super) fn fault_spans(&self) -> Vec<Span> {
        let end = Moment { at: u64::MAX, index: usize::MAX };
        let mut lasting: HashMap<u64, Moment> = HashMap::new();
        let mut spans: Vec<Span> = self.pauses.values().flatten().copied().collect();

        for (index, event) in self.events.iter().enumerate() {
            let now = Moment { at: event.at, index };
            match &event.kind {
                EventKind::Fault { id, lasting: true, .. } => {
                    lasting.entry(*id).or_insert(now);
                }
                EventKind::Fault { .. } | EventKind::Killed { .. } => spans.push(Span { from: now, to: now }),
                EventKind::Healed { id } => {
                    spans.extend(lasting.remove(id).map(|from| Span { from, to: now }))
                }
                _ => {}
            }
        }

        spans.extend(lasting.into_values().map(|from| Span { from, to: end }));
        spans.sort_unstable_by_key(|span| span.from);
        spans
    }

    pub(super) fn malformed(&self) -> Vec<Violation> {
        let violation = |(why, events): &(String, Vec<usize>)| {
            Violation::new(self, ViolationKind::Malformed, why.clone(), events.iter().copied())
        };
        self.malformed.iter().map(violation).collect()
    }
}

fn fits(call: &Call, outcome: &Outcome) -> bool {
    match outcome {
        Outcome::Granted { .. } => matches!(call, Call::Acquire { .. }),
        Outcome::Busy => matches!(call, Call::Acquire { only_if_free: true, .. }),
        Outcome::Done => matches!(call, Call::Release { .. } | Call::Downgrade { .. }),
        Outcome::Value { .. } => matches!(call, Call::Read { .. }),
        Outcome::Written { .. } => matches!(call, Call::Write { .. } | Call::RegisterWrite { .. }),
        Outcome::Register { .. } => matches!(call, Call::RegisterRead { .. }),
        Outcome::VersionDiffers => matches!(call, Call::RegisterWrite { if_version: Some(_), .. }),
    }
}
