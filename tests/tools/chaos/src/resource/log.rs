//! The resource's log, and its comparison with the history.

use std::collections::HashMap;

use leasehold_history::{Call, Event, EventKind, Outcome, STALE};
use serde::{Deserialize, Serialize};

use super::Request;

/// An accepted or rejected access.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogLine {
    /// The time on the history's clock.
    pub at: u64,
    /// The request.
    pub request: Request,
    /// `true` if the access was accepted.
    pub accepted: bool,
    /// The version of the register afterwards.
    pub version: u64,
}

/// Checks that each reply in the history matches a decision in the resource's log. The log may have
/// extra decisions with lost replies.
pub fn cross_check(log: &[LogLine], events: &[Event]) -> Vec<String> {
    // Count the decisions by signature, because equal accesses cannot be distinguished.
    let mut decided: HashMap<String, i64> = HashMap::new();
    for line in log {
        *decided.entry(line.signature()).or_default() += 1;
    }

    let mut calls = HashMap::new();
    let mut problems = Vec::new();
    for event in events {
        let heard = match &event.kind {
            EventKind::Invoke { op, call } => {
                calls.insert((&event.process, *op), call);
                continue;
            }
            EventKind::Ok { op, outcome } => match (calls.get(&(&event.process, *op)), outcome) {
                (Some(Call::Read { resource, token, shared }), Outcome::Value { version, .. }) => {
                    signature(resource, &token.to_string(), Some(*shared), true, *version)
                }
                (Some(Call::Write { resource, token, .. }), Outcome::Written { version }) => {
                    signature(resource, &token.to_string(), None, true, *version)
                }
                _ => continue,
            },
            EventKind::Fail { op, error } if error == STALE => match calls.get(&(&event.process, *op)) {
                Some(Call::Read { resource, token, shared }) => {
                    signature(resource, &token.to_string(), Some(*shared), false, 0)
                }
                Some(Call::Write { resource, token, .. }) => {
                    signature(resource, &token.to_string(), None, false, 0)
                }
                _ => continue,
            },
            _ => continue,
        };

        let left = decided.entry(heard.clone()).or_default();
        *left -= 1;
        if *left < 0 {
            problems.push(format!("{} got a reply missing from the resource's log: {heard}", event.process));
        }
    }

    problems
}

fn signature(register: &str, token: &str, shared: Option<bool>, accepted: bool, version: u64) -> String {
    let what = match shared {
        Some(true) => "shared read",
        Some(false) => "read",
        None => "write",
    };
    // A rejection does not reveal the version to the client.
    let fate = if accepted { format!("accepted at {version}") } else { "rejected".to_owned() };
    format!("{what} of {register} with {token} {fate}")
}

impl LogLine {
    fn signature(&self) -> String {
        match &self.request {
            Request::Read { register, token, shared } => {
                signature(register, token, Some(*shared), self.accepted, self.version)
            }
            Request::Write { register, token, .. } => {
                signature(register, token, None, self.accepted, self.version)
            }
            Request::Inspect => String::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use leasehold_core::FencingToken;
    use leasehold_core::backend::Clock;
    use leasehold_history::Recorder;

    use super::*;

    #[test]
    fn cross_check_compares_history_with_resource_log() {
        let recorder = Recorder::in_memory("a", Clock::system());
        let token = FencingToken::new(0, 7, 0);
        let resource = "disk".to_owned();
        let write = recorder.invoke(Call::Write { resource: resource.clone(), token, based_on: 0, value: 1 });
        recorder.ok(write, Outcome::Written { version: 1 });
        let read = recorder.invoke(Call::Read { resource: resource.clone(), token, shared: false });
        recorder.fail(read, STALE);
        let line = |request, accepted, version| LogLine { at: 0, request, accepted, version };
        let token = token.to_string();
        let write = Request::Write { register: resource.clone(), token: token.clone(), value: 1 };
        let read = Request::Read { register: resource, token, shared: false };
        let both = [line(write, true, 1), line(read, false, 1)];
        assert_eq!(cross_check(&both, &recorder.events()), Vec::<String>::new());
        assert_eq!(cross_check(&both[..1], &recorder.events()).len(), 1);
        assert_eq!(cross_check(&both[1..], &recorder.events()).len(), 1);
    }
}
