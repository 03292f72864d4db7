//! Tests that the checker detects a mutation at a random place in a valid history.

use std::collections::BTreeSet;

use fastrand::Rng;
use leasehold_history::{Call, Event, EventKind, History, Outcome, STALE, ViolationKind};

use crate::generator::{Workload, generate};
use crate::script::{X, checker, token};

/// A function that breaks a history, or returns `None` if no place is suitable.
type Mutation = fn(&mut Vec<Event>, &mut Rng) -> Option<()>;

const MUTATIONS: &[(&str, ViolationKind, Mutation)] = &[
    ("an access with an older token", ViolationKind::TokenRegressed, |events, rng| {
        let ok = pick(events, rng, |index| {
            accepted(events, index) && events[..index].iter().any(|e| wrote(e, 1))
        })?;
        let (Call::Read { token: old, .. } | Call::Write { token: old, .. }) = call_mut(events, ok)? else {
            return None;
        };
        *old = token(0);
        Some(())
    }),
    ("a stale access passes", ViolationKind::TokenRegressed, |events, rng| {
        let is_stale = |event: &Event| matches!(&event.kind, EventKind::Fail { error, .. } if error == STALE);
        let fail = pick(events, rng, |index| is_stale(&events[index]))?;
        let (version, value) = newest(&events[..fail]);
        let EventKind::Fail { op, .. } = events[fail].kind else { return None };
        events[fail].kind = EventKind::Ok { op, outcome: Outcome::Value { version, value } };
        Some(())
    }),
    ("a write based on an older version", ViolationKind::LostUpdate, |events, rng| {
        let ok = pick(events, rng, |index| version_written(events, index) >= Some(2))?;
        let Call::Write { based_on, .. } = call_mut(events, ok)? else { return None };
        *based_on -= 1;
        Some(())
    }),
    ("a write that did not happen was answered", ViolationKind::WentBack, |events, rng| {
        let first = events.iter().position(|event| version_read(event) >= Some(2))?;
        let ok = pick(events, rng, |index| index > first && version_read(&events[index]) >= Some(2))?;
        let Outcome::Value { version, .. } = outcome_mut(&mut events[ok])? else { return None };
        *version = 0;
        Some(())
    }),
    ("a version without a write", ViolationKind::Unexplained, |events, rng| {
        if unanswered_write(events) {
            return None;
        }
        let ok = pick(events, rng, |index| version_written(events, index).is_some())?;
        let EventKind::Ok { op, .. } = events[ok].kind else { return None };
        events[ok].kind = EventKind::Fail { op, error: "Unavailable".into() };
        Some(())
    }),
    ("another value", ViolationKind::Unexplained, |events, rng| {
        let ok = pick(events, rng, |index| version_read(&events[index]) >= Some(1))?;
        let Outcome::Value { value, .. } = outcome_mut(&mut events[ok])? else { return None };
        *value = 7_777_777;
        Some(())
    }),
    ("a write is applied twice", ViolationKind::AppliedTwice, |events, rng| {
        if unanswered_write(events) {
            return None;
        }
        let ok = pick(events, rng, |index| {
            // A read comes before the next write.
            let next = events[index..].iter().find(|e| is_write(e) || shows(e).is_some());
            version_written(events, index).is_some() && next.and_then(shows).is_some()
        })?;
        let made = version_written(events, ok)?;
        let writes: BTreeSet<_> =
            events.iter().filter(|event| is_write(event)).filter_map(operation).collect();
        for event in &mut events[ok + 1..] {
            let writes_resource = operation(event).is_some_and(|operation| writes.contains(&operation));
            match &mut event.kind {
                EventKind::Ok { outcome: Outcome::Value { version, .. }, .. }
                | EventKind::Verdict { version, .. }
                    if *version >= made =>
                {
                    *version += 1;
                }
                EventKind::Invoke { call: Call::Write { based_on, .. }, .. } if *based_on >= made => {
                    *based_on += 1
                }
                // The register has separate versions.
                EventKind::Ok { outcome: Outcome::Written { version }, .. } if writes_resource => {
                    *version += 1
                }
                _ => {}
            }
        }
        Some(())
    }),
    ("the newest is rejected", ViolationKind::NeedlessRejection, |events, rng| {
        let ok = pick(events, rng, |index| version_read(&events[index]).is_some())?;
        let EventKind::Ok { op, .. } = events[ok].kind else { return None };
        events[ok].kind = EventKind::Fail { op, error: STALE.into() };
        Some(())
    }),
    ("a token twice", ViolationKind::TokenReused, |events, rng| {
        let (one, other) = two_grants(events, rng)?;
        let token = granted(&events[one])?;
        *granted_mut(&mut events[other])? = token;
        Some(())
    }),
    ("tokens fall", ViolationKind::TokenNotRising, |events, rng| {
        let (one, other) = two_grants(events, rng)?;
        let first = granted(&events[one])?;
        let second = granted(&events[other])?;
        *granted_mut(&mut events[one])? = second;
        *granted_mut(&mut events[other])? = first;
        Some(())
    }),
    ("a holder never had an entry", ViolationKind::GrantedWithoutEntry, |events, rng| {
        let ok = pick(events, rng, |index| granted(&events[index]).is_some())?;
        let gone = granted(&events[ok])?.order().to_string();
        events.retain(|event| match &event.kind {
            EventKind::EntryCreated { entry, .. } | EventKind::EntryRemoved { entry, .. } => *entry != gone,
            _ => true,
        });
        Some(())
    }),
    ("the next is granted before the release", ViolationKind::TwoHolders, |events, rng| {
        let (_, other) = two_grants(events, rng)?;
        let release = (0..other).rev().find(|index| {
            matches!(events[*index].kind, EventKind::Invoke { call: Call::Release { .. }, .. })
        })?;
        // The request must precede the release, and the grant must follow it.
        let begin = begins(events, other)?;
        if !is_exclusive(&events[begin]) {
            return None;
        }
        // A recently resumed holder would be excused.
        let recent = events.partition_point(|event| event.at + 60_000_000 < events[release].at);
        let between = &events[release..other];
        if events[recent..release].iter().any(is_pause) {
            return None;
        }
        if begin > release || between.iter().any(|event| granted(event).is_some() || is_pause(event)) {
            return None;
        }
        move_before(events, other, release);
        Some(())
    }),
    ("a grant before the predecessor's removal", ViolationKind::Overtaken, |events, rng| {
        let (_, other) = two_grants(events, rng)?;
        let begin = begins(events, other)?;
        let order = granted(&events[other])?.order();
        let gone = (begin..other)
            .rev()
            .find(|index| matches!(events[*index].kind, EventKind::EntryRemoved { .. }))?;
        let made = (begin..other).find(|index| {
            matches!(&events[*index].kind, EventKind::EntryCreated { order: created, .. } if *created == order)
        })?;
        if !is_exclusive(&events[begin]) || made > gone {
            return None;
        }
        let EventKind::EntryRemoved { entry, .. } = &events[gone].kind else { return None };
        if entry.parse::<u64>().ok()? > order {
            return None;
        }
        move_before(events, other, gone);
        Some(())
    }),
    ("a try that waited", ViolationKind::TryOvertook, |events, rng| {
        let ok = pick(events, rng, |index| {
            let (Some(token), Some(begin)) = (granted(&events[index]), begins(events, index)) else {
                return false;
            };
            if !is_exclusive(&events[begin]) {
                return false;
            }
            let made = (begin..index).find(
                |at| matches!(events[*at].kind, EventKind::EntryCreated { order, .. } if order == token.order()),
            );
            // A predecessor held the lock and left while this contender was waiting.
            made.is_some_and(|made| {
                (made..index).any(|at| match &events[at].kind {
                    EventKind::EntryRemoved { entry, .. } => {
                        let order: u64 = entry.parse().unwrap();
                        order < token.order()
                            && events[..made].iter().filter_map(granted).any(|t| t.order() == order)
                    }
                    _ => false,
                })
            })
        })?;
        let Call::Acquire { only_if_free, .. } = call_mut(events, ok)? else { return None };
        *only_if_free = true;
        Some(())
    }),
    ("a loss is not signalled", ViolationKind::LossNotSignalled, |events, rng| {
        let lost = pick(events, rng, |index| {
            // Another pause would extend the time allowed for the notification.
            let again = |event: &Event| matches!(&event.kind, EventKind::Paused { whom } if *whom == events[index].process);
            matches!(events[index].kind, EventKind::Lost { .. })
                && index + 60 < events.len()
                && !events[index..].iter().any(again)
        })?;
        events.remove(lost);
        Some(())
    }),
    ("a session comes back", ViolationKind::Revived, |events, rng| {
        let lost = pick(events, rng, |index| matches!(events[index].kind, EventKind::Lost { .. }))?;
        let process = events[lost].process.clone();
        let session = events[..lost].iter().rev().find_map(|event| match &event.kind {
            EventKind::SessionLive { session, .. } if event.process == process => Some(session.clone()),
            _ => None,
        })?;
        let at = events[lost].at;
        let over = EventKind::SessionLost { session: session.clone(), reason: "SessionEnded".into() };
        let live = EventKind::SessionLive { session, until: at + 1_000_000_000 };
        events.insert(lost + 1, Event { at, process: process.clone(), kind: over });
        events.insert(lost + 2, Event { at, process, kind: live });
        Some(())
    }),
    ("a grant of a lost session", ViolationKind::BornStale, |events, rng| {
        let ok = pick(events, rng, |index| {
            begins(events, index).is_some_and(|begin| {
                granted(&events[index]).is_some() && events[index].at - events[begin].at > 100_000_000
            })
        })?;
        let begin = begins(events, ok)?;
        let EventKind::Ok { outcome: Outcome::Granted { session: Some(session), .. }, .. } = &events[ok].kind
        else {
            return None;
        };
        let lost = EventKind::SessionLost { session: session.clone(), reason: "SessionEnded".into() };
        let at = events[begin].at;
        let process = events[begin].process.clone();
        events.insert(begin + 1, Event { at, process, kind: lost });
        Some(())
    }),
    ("an entry stays", ViolationKind::LeftBehind, |events, rng| {
        let gone = pick(events, rng, |index| matches!(events[index].kind, EventKind::EntryRemoved { .. }))?;
        events.remove(gone);
        Some(())
    }),
    ("something is left", ViolationKind::LeftBehind, |events, _| {
        let quiescent = events.iter_mut().find(|event| matches!(event.kind, EventKind::Quiescent { .. }))?;
        quiescent.kind = EventKind::Quiescent { left: vec!["a lease".into()] };
        Some(())
    }),
    ("an operation takes too long", ViolationKind::Stuck, |events, rng| {
        let begin = pick(events, rng, |index| {
            matches!(events[index].kind, EventKind::Invoke { .. })
                && events[index + 1].process == events[index].process
                && no_process_is_paused(&events[..=index])
        })?;
        for event in &mut events[begin + 1..] {
            event.at += 6_000_000_000;
            if let EventKind::SessionLive { until, .. } = &mut event.kind {
                *until += 6_000_000_000;
            }
        }
        Some(())
    }),
    ("an error that makes no sense", ViolationKind::UndocumentedError, |events, rng| {
        let info = pick(events, rng, |index| matches!(events[index].kind, EventKind::Info { .. }))?;
        let EventKind::Info { error, .. } = &mut events[info].kind else { return None };
        *error = "Corrupt".into();
        Some(())
    }),
    ("a panic", ViolationKind::Panicked, |events, rng| {
        let index = rng.usize(0..events.len());
        let Event { at, process, .. } = events[index].clone();
        events.insert(index, Event { at, process, kind: EventKind::Panicked { message: "!".into() } });
        Some(())
    }),
    ("a register's old value", ViolationKind::NotLinearizable, |events, rng| {
        let ok = pick(events, rng, |index| {
            matches!(
                events[index].kind,
                EventKind::Ok { outcome: Outcome::Register { version: 9.., .. }, .. }
            )
        })?;
        *outcome_mut(&mut events[ok])? = Outcome::Register { version: 0, value: None };
        Some(())
    }),
    ("a register's version falls", ViolationKind::NotLinearizable, |events, rng| {
        let ok = pick(events, rng, |index| {
            matches!(events[index].kind, EventKind::Ok { outcome: Outcome::Written { version: 9.. }, .. })
                && begins(events, index).is_some_and(|begin| !is_write(&events[begin]))
        })?;
        *outcome_mut(&mut events[ok])? = Outcome::Written { version: 1 };
        Some(())
    }),
    ("an operation ends twice", ViolationKind::Malformed, |events, rng| {
        let end = pick(events, rng, |index| matches!(events[index].kind, EventKind::Ok { .. }))?;
        events.insert(end, events[end].clone());
        Some(())
    }),
];

/// Returns a random index that satisfies `fits`.
fn pick(events: &[Event], rng: &mut Rng, fits: impl Fn(usize) -> bool) -> Option<usize> {
    let places: Vec<_> = (0..events.len()).filter(|index| fits(*index)).collect();
    rng.choice(places)
}

/// Returns the start of the operation ending at `end`.
fn begins(events: &[Event], end: usize) -> Option<usize> {
    let (EventKind::Ok { op, .. } | EventKind::Fail { op, .. } | EventKind::Info { op, .. }) =
        &events[end].kind
    else {
        return None;
    };
    events[..end].iter().position(|event| {
        event.process == events[end].process
            && matches!(&event.kind, EventKind::Invoke { op: begun, .. } if begun == op)
    })
}

/// Returns the request of the operation ending at `end`.
fn call_mut(events: &mut [Event], end: usize) -> Option<&mut Call> {
    let EventKind::Invoke { call, .. } = &mut events[begins(events, end)?].kind else { return None };
    Some(call)
}

fn outcome_mut(event: &mut Event) -> Option<&mut Outcome> {
    let EventKind::Ok { outcome, .. } = &mut event.kind else { return None };
    Some(outcome)
}

fn version_read(event: &Event) -> Option<u64> {
    let EventKind::Ok { outcome: Outcome::Value { version, .. }, .. } = event.kind else { return None };
    Some(version)
}

/// Returns the new version if `end` confirms a write of the resource.
fn version_written(events: &[Event], end: usize) -> Option<u64> {
    let EventKind::Ok { outcome: Outcome::Written { version }, .. } = events[end].kind else { return None };
    is_write(&events[begins(events, end)?]).then_some(version)
}

fn is_write(event: &Event) -> bool {
    matches!(event.kind, EventKind::Invoke { call: Call::Write { .. }, .. })
}

/// Returns `true` if a resource write lost its reply. Such a write could wrongly explain a mutated
/// version.
fn unanswered_write(events: &[Event]) -> bool {
    (0..events.len()).any(|index| {
        matches!(events[index].kind, EventKind::Info { .. })
            && begins(events, index).is_some_and(|begin| is_write(&events[begin]))
    })
}

/// Returns the process and operation number of an `Invoke` or `Ok` event.
fn operation(event: &Event) -> Option<(String, u64)> {
    match event.kind {
        EventKind::Invoke { op, .. } | EventKind::Ok { op, .. } => Some((event.process.clone(), op)),
        _ => None,
    }
}

/// Returns `true` for an exclusive request, which must wait for all predecessors.
fn is_exclusive(event: &Event) -> bool {
    matches!(event.kind, EventKind::Invoke { call: Call::Acquire { mode: X, .. }, .. })
}

fn is_pause(event: &Event) -> bool {
    matches!(event.kind, EventKind::Paused { .. } | EventKind::Resumed { .. })
}

fn shows(event: &Event) -> Option<(u64, u64)> {
    match event.kind {
        EventKind::Ok { outcome: Outcome::Value { version, value }, .. }
        | EventKind::Verdict { version, value, .. } => Some((version, value)),
        _ => None,
    }
}

/// Returns `true` if the resource accepted the access after its first write.
fn accepted(events: &[Event], end: usize) -> bool {
    version_read(&events[end]) >= Some(1) || version_written(events, end) >= Some(2)
}

fn wrote(event: &Event, version: u64) -> bool {
    shows(event).is_some_and(|(seen, _)| seen >= version)
}

fn newest(events: &[Event]) -> (u64, u64) {
    events.iter().rev().find_map(shows).unwrap_or((0, 0))
}

fn granted(event: &Event) -> Option<leasehold_core::FencingToken> {
    match event.kind {
        EventKind::Ok { outcome: Outcome::Granted { token, .. }, .. } => Some(token),
        _ => None,
    }
}

fn granted_mut(event: &mut Event) -> Option<&mut leasehold_core::FencingToken> {
    match &mut event.kind {
        EventKind::Ok { outcome: Outcome::Granted { token, .. }, .. } => Some(token),
        _ => None,
    }
}

/// Picks two grants, the second requested after the first returned.
fn two_grants(events: &[Event], rng: &mut Rng) -> Option<(usize, usize)> {
    let other = pick(events, rng, |index| granted(&events[index]).is_some())?;
    let begin = begins(events, other)?;
    let one = (0..begin).rev().find(|index| granted(&events[*index]).is_some())?;
    Some((one, other))
}

fn no_process_is_paused(events: &[Event]) -> bool {
    let count = |wanted: fn(&EventKind) -> bool| events.iter().filter(|event| wanted(&event.kind)).count();
    count(|what| matches!(what, EventKind::Paused { .. }))
        == count(|what| matches!(what, EventKind::Resumed { .. }))
}

fn move_before(events: &mut Vec<Event>, from: usize, to: usize) {
    let mut event = events.remove(from);
    event.at = events[to].at;
    events.insert(to, event);
}

#[test]
fn every_mutation_is_detected() {
    for (name, kind, apply) in MUTATIONS {
        let mut broken = 0;
        for usage in [Workload::Mutex, Workload::ReadersAndWriters, Workload::Permits] {
            for seed in 0..30 {
                let mut events = generate(seed, usage, 400);
                if apply(&mut events, &mut Rng::with_seed(seed)).is_none() {
                    continue;
                }
                broken += 1;
                let report = checker().check(&History::new(events));
                let kinds: BTreeSet<_> = report.violations.iter().map(|violation| violation.kind).collect();
                assert!(kinds.contains(kind), "{name}: {usage:?} with seed {seed}\n{report}");
            }
        }
        assert!(broken >= 5, "{name}: only {broken} histories could be mutated");
    }
}
