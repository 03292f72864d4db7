//! Checks for lost locks and late grants while the service was available.
//!
//! # Implementation
//!
//! 1. A [probe](watch_service) measures availability with the service's own client, without this
//!    library. An [`OUTAGE`] starts when a request has been pending for [`PROBE_TIMEOUT`], and ends
//!    with the next reply.
//! 2. The loss of a session or hold is *needless* unless a continuous outage covered half of the
//!    preceding TTL. A service that is only slow can still renew.
//! 3. A mutex is free from the confirmed release of its last holder. Without a confirmation, this
//!    time is unknown.
//! 4. A grant is *late* if its delay exceeds the limit. The delay starts at the release, the
//!    request or the end of an outage, whichever came last.
//! 5. Periods in which the machine [stalled](STALLED) are ignored.

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::future::pending;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use leasehold_history::{Call, Event, EventKind, OpId, Outcome, Recorder};
use tokio::time::{sleep, timeout};

use crate::run::STALLED;
use crate::service::Service;
use crate::worker::CLOSED;

/// The fault kind recorded by the probe.
pub(crate) const OUTAGE: &str = "service-away";

const PROBE_INTERVAL: Duration = Duration::from_millis(250);

/// The longest reply time of a healthy service.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

/// Records the service's outages until the future is dropped.
pub(crate) async fn watch_service(service: &dyn Service, recorder: &Recorder) {
    let mut outage_between = None;
    loop {
        // Keep earlier requests open, because a slow service still replies to them. After a leader
        // change, the service replies to later requests.
        let mut probes = FuturesUnordered::new();
        loop {
            probes.push(service.serves());
            let answered = async {
                while probes.next().await != Some(true) {
                    if probes.is_empty() {
                        pending::<()>().await;
                    }
                }
            };
            if timeout(PROBE_TIMEOUT, answered).await.is_ok() {
                break;
            }

            outage_between.get_or_insert_with(|| {
                let id = recorder.next_id();
                let kind = OUTAGE.to_owned();
                let target = "all servers".to_owned();
                recorder.record(EventKind::Fault { id, kind, target, lasting: true });
                id
            });
        }

        if let Some(id) = outage_between.take() {
            recorder.record(EventKind::Healed { id });
        }
        sleep(PROBE_INTERVAL).await;
    }
}

/// The availability figures of a run.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(crate) struct Availability {
    /// Sessions and holds that were lost needlessly.
    lost: usize,
    /// Grants of a free mutex. `late` counts the late grants among them.
    grants: usize,
    late: usize,
    slowest: Duration,
}

/// The state of a pass through a history.
#[derive(Default)]
struct HistoryScan<'a> {
    /// The start and end of each outage. The last may be ongoing.
    outages: Vec<(u64, Option<u64>)>,
    outage_id: Option<u64>,
    over: HashSet<&'a str>,
    /// The request time and mutex of each acquisition.
    asked: HashMap<(&'a str, OpId), (u64, &'a str)>,
    releases: HashMap<(&'a str, OpId), OpId>,
    /// The last granted acquisition of each mutex.
    granted: HashMap<&'a str, (&'a str, OpId)>,
    /// The time each mutex became free, if known.
    free: HashMap<&'a str, u64>,
    /// The time of the machine's last stall.
    stalled: Option<u64>,
}

impl Availability {
    /// Computes the figures from ordered events.
    pub(crate) fn of(events: &[Event], ttl: Duration, max_delay: Duration) -> Self {
        let mut seen = Self::default();
        let mut reading = HistoryScan::default();
        for event in events {
            let process = event.process.as_str();
            match &event.kind {
                EventKind::Fault { id, kind, .. } if kind == OUTAGE => {
                    reading.outages.push((event.at, None));
                    reading.outage_id = Some(*id);
                }
                EventKind::Fault { kind, .. } if kind == STALLED => reading.stalled = Some(event.at),
                EventKind::Healed { id } if reading.outage_id == Some(*id) => {
                    if let Some((_, end)) = reading.outages.last_mut() {
                        *end = Some(event.at);
                    }
                }
                EventKind::SessionLost { session, reason } => {
                    let is_lost = reading.over.insert(session) && reason != CLOSED;
                    seen.lost += usize::from(is_lost && reading.could_serve(event.at, ttl));
                }
                EventKind::Lost { .. } => seen.lost += usize::from(reading.could_serve(event.at, ttl)),
                EventKind::Invoke { op, call: Call::Acquire { lock, .. } } => {
                    reading.asked.insert((process, *op), (event.at, lock));
                }
                EventKind::Invoke { op, call: Call::Release { hold } } => {
                    reading.releases.insert((process, *op), *hold);
                }
                EventKind::Ok { op, outcome: Outcome::Granted { .. } } => {
                    let Some((asked, lock)) = reading.asked.get(&(process, *op)).copied() else { continue };
                    reading.granted.insert(lock, (process, *op));

                    let Some(free) = reading.free.remove(lock) else { continue };
                    let back = reading.outages.last().map_or(0, |(_, end)| end.unwrap_or(event.at));
                    let since = free.max(asked).max(back);
                    if reading.stalled.is_some_and(|stalled| stalled >= since) {
                        continue;
                    }

                    let delay = Duration::from_nanos(event.at.saturating_sub(since));
                    seen.grants += 1;
                    seen.late += usize::from(delay > max_delay);
                    seen.slowest = seen.slowest.max(delay);
                }
                EventKind::Ok { op, outcome: Outcome::Done } => {
                    let Some(hold) = reading.releases.get(&(process, *op)) else { continue };
                    let Some((_, lock)) = reading.asked.get(&(process, *hold)).copied() else { continue };
                    // The next grant may arrive before the reply to the release.
                    if reading.granted.get(lock) == Some(&(process, *hold)) {
                        reading.free.insert(lock, event.at);
                    }
                }
                _ => {}
            }
        }

        seen
    }

    /// Reports needless losses and late grants.
    pub(crate) fn problems(&self) -> Vec<String> {
        if self.lost + self.late == 0 { Vec::new() } else { vec![self.to_string()] }
    }
}

impl HistoryScan<'_> {
    /// Returns `true` if a renewal was possible in the TTL before `at`: no outage covered half of
    /// the TTL, and the machine did not stall.
    fn could_serve(&self, at: u64, ttl: Duration) -> bool {
        let ttl = u64::try_from(ttl.as_nanos()).unwrap_or(u64::MAX);
        let since = at.saturating_sub(ttl);
        if self.stalled.is_some_and(|stalled| stalled >= since) {
            return false;
        }
        let mut outage_between =
            self.outages.iter().map(|(from, to)| to.unwrap_or(at).min(at).saturating_sub((*from).max(since)));
        outage_between.all(|outage_between| outage_between < ttl / 2)
    }
}

impl fmt::Display for Availability {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { lost, grants, late, slowest } = self;
        write!(
            f,
            "locks lost while the service worked: {lost}; free locks granted late: {late} of {grants}, the slowest after {slowest:.1?}"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::progress::tests::{asked, event, granted};

    const TTL: Duration = Duration::from_secs(10);
    const MAX_DELAY: Duration = Duration::from_secs(2);

    fn released(second: u64, op: u64, hold: u64) -> [Event; 2] {
        let call = Call::Release { hold };
        [
            event(second, EventKind::Invoke { op, call }),
            event(second, EventKind::Ok { op, outcome: Outcome::Done }),
        ]
    }

    fn outage_between(from: u64, to: u64) -> [Event; 2] {
        let fault = EventKind::Fault { id: 7, kind: OUTAGE.into(), target: "all".into(), lasting: true };
        [event(from, fault), event(to, EventKind::Healed { id: 7 })]
    }

    fn of(events: impl IntoIterator<Item = Event>) -> Availability {
        let mut events: Vec<Event> = events.into_iter().collect();
        events.sort_by_key(|event| event.at);
        Availability::of(&events, TTL, MAX_DELAY)
    }

    #[test]
    fn session_loss_is_tolerated_only_after_a_long_outage() {
        let lost =
            || event(20, EventKind::SessionLost { session: "s".into(), reason: "DeadlinePassed".into() });
        assert_eq!(of([lost(), lost()]).lost, 1);
        assert_eq!(of(outage_between(12, 16).into_iter().chain([lost()])).lost, 1);
        assert_eq!(of(outage_between(12, 18).into_iter().chain([lost()])).lost, 0);
        let closed = event(20, EventKind::SessionLost { session: "s".into(), reason: CLOSED.into() });
        assert_eq!(of([closed]).lost, 0);
    }

    #[test]
    fn grant_delay_excludes_hold_time_and_outages() {
        let handoff = |second| {
            let first = [asked(1, 1), granted(1, 1), asked(2, 2)];
            first.into_iter().chain(released(10, 3, 1)).chain([granted(second, 2)])
        };
        assert_eq!(of(handoff(12)).problems(), Vec::<String>::new());
        let late = of(handoff(13));
        assert_eq!((late.late, late.grants, late.slowest), (1, 1, Duration::from_secs(3)));
        assert_eq!(of(handoff(13).chain(outage_between(9, 12))).late, 0);
    }
}
