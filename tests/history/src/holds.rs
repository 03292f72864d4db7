//! The holds of a history.

use std::collections::HashMap;

use leasehold_core::FencingToken;
use leasehold_core::backend::Mode;

use super::call::{Call, Outcome};
use super::event::EventKind;
use super::operations::{Completion, History, Moment};

/// A hold, from its grant to its end.
#[derive(Debug)]
pub(super) struct Hold {
    pub(super) lock: String,
    pub(super) process: String,
    pub(super) token: FencingToken,
    pub(super) only_if_free: bool,
    /// The event of the request.
    pub(super) requested: usize,
    /// The event of the grant.
    pub(super) granted: usize,
    /// Each mode with its start.
    pub(super) modes: Vec<(Moment, Mode)>,
    /// The event of the release, the loss notification or the holder's death.
    pub(super) ended: Option<usize>,
    pub(super) session: Option<String>,
    /// The local deadline, if recorded. Afterwards, the holder must not consider the lock held.
    pub(super) deadline: Option<u64>,
}

impl Hold {
    /// Returns when the holder stopped considering the lock held, if ever.
    pub(super) fn end(&self, history: &History) -> Option<Moment> {
        let notified = self.ended.map(|index| history.moment(index));
        let deadline = self.deadline.map(Moment::at);
        [notified, deadline].into_iter().flatten().min()
    }

    pub(super) fn mode_at(&self, moment: Moment) -> Mode {
        let from = self.modes.partition_point(|(from, _)| *from <= moment);
        self.modes[from.saturating_sub(1)].1
    }
}

/// The events of a session, as seen by its process.
#[derive(Debug, Default)]
pub(super) struct SessionEvents {
    /// The event and deadline recorded when the session was opened and each time it was renewed.
    pub(super) live: Vec<(usize, u64)>,
    /// The event of the loss notification.
    pub(super) lost: Option<usize>,
}

/// Groups the session events by process and session.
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

/// Returns the session's last deadline, ignoring renewals after a missed deadline.
fn final_deadline(history: &History, observed: &SessionEvents, grace: u64) -> Option<u64> {
    let mut renewals = observed.live.iter();
    let mut until = 0;
    until = renewals.next().map_or(until, |(_, first)| *first);
    for (index, next) in renewals {
        if history.events()[*index].at > until.saturating_add(grace) {
            break;
        }
        until = until.max(*next);
    }
    (until > 0).then_some(until)
}

/// Returns all holds in grant order.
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
        // A loss before the grant also ends the hold. Another check reports this case.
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

    let mut notified = |process, hold, index: usize| {
        if let Some(place) = places.get(&(process, hold)) {
            let notified = &mut holds[*place].ended;
            *notified = Some(notified.map_or(index, |earlier: usize| earlier.min(index)));
        }
    };
    for (index, event) in history.events().iter().enumerate() {
        match &event.kind {
            EventKind::Invoke { call: Call::Release { hold }, .. } | EventKind::Lost { hold, .. } => {
                notified(event.process.as_str(), *hold, index);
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
