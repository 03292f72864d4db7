//! The tenures of a history: who was granted what, and until when it may have believed in it.

use std::collections::HashMap;

use leasehold_core::{FencingToken, Mode};

use super::call::{Call, Outcome};
use super::event::EventKind;
use super::operations::{Completion, History, Moment};

/// From a grant to its end.
#[derive(Debug)]
pub(super) struct Hold {
    pub(super) lock: String,
    pub(super) process: String,
    pub(super) token: FencingToken,
    pub(super) only_if_free: bool,
    /// When it was asked for.
    pub(super) requested: usize,
    /// When it was granted.
    pub(super) granted: usize,
    /// The modes that it claims, each from a moment on.
    pub(super) modes: Vec<(Moment, Mode)>,
    /// When it was let go, or its holder told that it is lost, or dead.
    pub(super) ended: Option<usize>,
    pub(super) session: Option<String>,
    /// The local deadline, where the history tells: nobody may believe in it after that.
    pub(super) deadline: Option<u64>,
}

impl Hold {
    /// When the holder believes no longer; `None` if it did to the end.
    pub(super) fn end(&self, history: &History) -> Option<Moment> {
        let told = self.ended.map(|index| history.moment(index));
        let deadline = self.deadline.map(Moment::at);
        [told, deadline].into_iter().flatten().min()
    }

    pub(super) fn mode_at(&self, moment: Moment) -> Mode {
        let from = self.modes.partition_point(|(from, _)| *from <= moment);
        self.modes[from.saturating_sub(1)].1
    }
}

/// What a process was told of a session.
#[derive(Debug, Default)]
pub(super) struct SessionEvents {
    /// Each time that it was told that the session lives: the event and the deadline.
    pub(super) live: Vec<(usize, u64)>,
    /// When it was told that it is over.
    pub(super) lost: Option<usize>,
}

/// What each process was told of each session.
pub(super) fn session_events(history: &History) -> HashMap<(&str, &str), SessionEvents> {
    let mut events_by_session: HashMap<(&str, &str), SessionEvents> = HashMap::new();
    for (index, event) in history.events().iter().enumerate() {
        match &event.kind {
            EventKind::SessionLive { session, until } => {
                events_by_session.entry((&event.process, session)).or_default().live.push((index, *until));
            }
            EventKind::SessionLost { session, .. } => {
                events_by_session.entry((&event.process, session)).or_default().lost.get_or_insert(index);
            }
            _ => {}
        }
    }
    events_by_session
}

/// The deadline that a session had in the end: one that passed stays passed, whatever is said later.
fn final_deadline(history: &History, observed: &SessionEvents, grace: u64) -> Option<u64> {
    let (mut renewals, mut until) = (observed.live.iter(), 0);
    until = renewals.next().map_or(until, |(_, first)| *first);
    for (index, next) in renewals {
        if history.events()[*index].at > until.saturating_add(grace) {
            break;
        }
        until = until.max(*next);
    }
    (until > 0).then_some(until)
}

/// All holds, in the order of their grants.
pub(super) fn collect(history: &History, grace: u64) -> Vec<Hold> {
    let events_by_session = session_events(history);
    let mut places = HashMap::new();
    let mut holds = Vec::new();
    for operation in history.operations() {
        let (
            Call::Acquire { lock, mode, only_if_free },
            Completion::Done(Outcome::Granted { token, session }),
            Some(granted),
        ) = (&operation.call, &operation.completion, operation.end)
        else {
            continue;
        };
        let process = operation.process.as_str();
        let observed = session.as_deref().and_then(|session| events_by_session.get(&(process, session)));
        let killed = history.killed(process);
        // A loss that was told before the grant is the business of another check; it ends the hold all the same.
        let lost = observed.and_then(|observed| observed.lost).map(|lost| lost.max(granted));
        places.insert((process, operation.id), holds.len());
        holds.push(Hold {
            lock: lock.clone(),
            process: process.into(),
            token: *token,
            only_if_free: *only_if_free,
            requested: operation.begin,
            granted,
            modes: vec![(history.moment(granted), *mode)],
            ended: [killed.filter(|killed| *killed > granted), lost].into_iter().flatten().min(),
            session: session.clone(),
            deadline: observed.and_then(|observed| final_deadline(history, observed, grace)),
        });
    }
    let mut told = |process, hold, index: usize| {
        if let Some(place) = places.get(&(process, hold)) {
            let told = &mut holds[*place].ended;
            *told = Some(told.map_or(index, |earlier: usize| earlier.min(index)));
        }
    };
    for (index, event) in history.events().iter().enumerate() {
        match &event.kind {
            EventKind::Invoke { call: Call::Release { hold }, .. } | EventKind::Lost { hold, .. } => {
                told(event.process.as_str(), *hold, index);
            }
            _ => {}
        }
    }
    for operation in history.operations() {
        if let (Call::Downgrade { hold }, Completion::Done(_) | Completion::Unknown(_)) =
            (&operation.call, &operation.completion)
            && let Some(place) = places.get(&(operation.process.as_str(), *hold))
        {
            holds[*place].modes.push((history.moment(operation.begin), Mode::Shared));
        }
    }
    holds.sort_by_key(|hold| hold.granted);
    holds
}
