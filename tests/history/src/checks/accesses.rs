//! The accesses to fenced resources.

use std::collections::BTreeMap;

use leasehold_core::FencingToken;

use crate::call::{Call, Outcome, STALE};
use crate::event::EventKind;
use crate::operations::{Completion, History};

/// An access that took effect, or may have.
#[derive(Debug)]
pub(super) struct Access<'a> {
    pub(super) process: &'a str,
    pub(super) token: FencingToken,
    pub(super) shared: bool,
    pub(super) begin: usize,
    /// The end event, if the access was accepted.
    pub(super) accepted: Option<usize>,
    pub(super) kind: AccessKind,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum AccessKind {
    Read { version: u64, value: u64 },
    Write { based_on: u64, value: u64, version: Option<u64> },
}

impl Access<'_> {
    /// Returns the version read or written.
    pub(super) fn version(&self) -> Option<u64> {
        match self.kind {
            AccessKind::Read { version, .. } => Some(version),
            AccessKind::Write { version, .. } => version,
        }
    }
}

/// A rejected access.
#[derive(Debug)]
pub(super) struct Rejection {
    pub(super) token: FencingToken,
    pub(super) shared: bool,
    pub(super) begin: usize,
    pub(super) end: usize,
}

/// The recorded uses of a resource.
#[derive(Debug, Default)]
pub(super) struct ResourceHistory<'a> {
    /// Sorted by start.
    pub(super) accesses: Vec<Access<'a>>,
    pub(super) rejections: Vec<Rejection>,
    /// Every token sent, with any outcome: the event, the token, and `true` for a shared hold.
    pub(super) tokens: Vec<(usize, FencingToken, bool)>,
    /// The final reads: the event, the version and the value.
    pub(super) verdicts: Vec<(usize, u64, u64)>,
}

pub(super) fn resources(history: &History) -> BTreeMap<&str, ResourceHistory<'_>> {
    let mut resources: BTreeMap<&str, ResourceHistory<'_>> = BTreeMap::new();
    for operation in history.operations() {
        let (resource, token, shared) = match &operation.call {
            Call::Read { resource, token, shared } => (resource, *token, *shared),
            Call::Write { resource, token, .. } => (resource, *token, false),
            _ => continue,
        };
        let known = resources.entry(resource).or_default();
        known.tokens.push((operation.begin, token, shared));

        let did = match (&operation.call, &operation.completion) {
            (Call::Read { .. }, Completion::Done(Outcome::Value { version, value })) => {
                AccessKind::Read { version: *version, value: *value }
            }
            (Call::Write { based_on, value, .. }, Completion::Done(Outcome::Written { version })) => {
                AccessKind::Write { based_on: *based_on, value: *value, version: Some(*version) }
            }
            (Call::Write { based_on, value, .. }, Completion::Unknown(_)) => {
                AccessKind::Write { based_on: *based_on, value: *value, version: None }
            }
            (_, Completion::Failed(error)) => {
                if let (STALE, Some(end)) = (error.as_str(), operation.end) {
                    let rejection = Rejection { token, shared, begin: operation.begin, end };
                    known.rejections.push(rejection);
                }
                continue;
            }
            // A read with a lost reply shows nothing.
            _ => continue,
        };

        let accepted = matches!(operation.completion, Completion::Done(_)).then_some(operation.end).flatten();
        let access = Access {
            process: &operation.process,
            token,
            shared,
            begin: operation.begin,
            accepted,
            kind: did,
        };
        known.accesses.push(access);
    }

    for (index, event) in history.events().iter().enumerate() {
        if let EventKind::Verdict { resource, version, value } = &event.kind {
            resources.entry(resource).or_default().verdicts.push((index, *version, *value));
        }
    }

    resources
}
