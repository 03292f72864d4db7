//! Whether a lock was lost, or a free one not granted in time, while the service could serve.
//!
//! # Implementation
//!
//! Whether it could is measured by a [probe](watch_service) beside the run, by the service's own client and without this library. It records a fault of the
//! kind [`OUTAGE`] from when a request is open for [`PROBE_TIMEOUT`] until one is answered.
//!
//! - The loss of a session or a hold is *needless* unless the service was away for half a TTL at a stretch, in the TTL before. A service that is merely slow can renew.
//! - A mutex is free from the confirmed release of its last holder. The next holder gets it late if that takes longer than the limit, counted from the
//!   release, from the request, or from the moment at which the service came back, whichever was last. Without a confirmed release it is not known when
//!   the mutex was free.
//!
//! Nothing is concluded from a time in which the machine [stood still](STALLED).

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

/// The kind of what the probe writes down.
pub(crate) const OUTAGE: &str = "service-away";

const PROBE_INTERVAL: Duration = Duration::from_millis(250);

/// How long an answer takes at most from a service that is not disturbed.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

/// Writes down when the service cannot serve, until it is dropped.
pub(crate) async fn watch_service(service: &dyn Service, recorder: &Recorder) {
    let mut away = None;
    loop {
        // Earlier requests stay open: a slow service answers them, and one that has changed its leader answers later ones.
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
            away.get_or_insert_with(|| {
                let id = recorder.next_id();
                let (kind, target) = (OUTAGE.to_owned(), "all servers".to_owned());
                recorder.record(EventKind::Fault { id, kind, target, lasting: true });
                id
            });
        }
        if let Some(id) = away.take() {
            recorder.record(EventKind::Healed { id });
        }
        sleep(PROBE_INTERVAL).await;
    }
}

/// What was seen of it.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(crate) struct Availability {
    /// Sessions and holds that were lost needlessly.
    lost: usize,
    /// Free mutexes that were granted to a waiter, and how many of them late.
    grants: usize,
    late: usize,
    slowest: Duration,
}

/// What is known while a history is read.
#[derive(Default)]
struct HistoryScan<'a> {
    /// The times in which the service was away, the latest one perhaps without an end.
    outages: Vec<(u64, Option<u64>)>,
    outage_id: Option<u64>,
    over: HashSet<&'a str>,
    /// What was asked for: of an acquisition its time and its mutex, of a release the hold.
    asked: HashMap<(&'a str, OpId), (u64, &'a str)>,
    releases: HashMap<(&'a str, OpId), OpId>,
    /// The last acquisition of each mutex that was granted.
    granted: HashMap<&'a str, (&'a str, OpId)>,
    /// Since when a mutex is free, where that is known.
    free: HashMap<&'a str, u64>,
    /// When the machine stood still for the last time.
    stalled: Option<u64>,
}

impl Availability {
    /// Looks through a history, whose events are in order.
    pub(crate) fn of(events: &[Event], ttl: Duration, limit: Duration) -> Self {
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
                    seen.late += usize::from(delay > limit);
                    seen.slowest = seen.slowest.max(delay);
                }
                EventKind::Ok { op, outcome: Outcome::Done } => {
                    let Some(hold) = reading.releases.get(&(process, *op)) else { continue };
                    let Some((_, lock)) = reading.asked.get(&(process, *hold)).copied() else { continue };
                    // The next holder may be faster than the answer to the release.
                    if reading.granted.get(lock) == Some(&(process, *hold)) {
                        reading.free.insert(lock, event.at);
                    }
                }
                _ => {}
            }
        }
        seen
    }

    /// What is wrong with it.
    pub(crate) fn problems(&self) -> Vec<String> {
        if self.lost + self.late == 0 { Vec::new() } else { vec![self.to_string()] }
    }
}

impl HistoryScan<'_> {
    /// Whether a session could be renewed in the TTL before: the service was never away for half of it at a stretch, and this machine ran.
    fn could_serve(&self, at: u64, ttl: Duration) -> bool {
        let ttl = u64::try_from(ttl.as_nanos()).unwrap_or(u64::MAX);
        let since = at.saturating_sub(ttl);
        if self.stalled.is_some_and(|stalled| stalled >= since) {
            return false;
        }
        let mut away =
            self.outages.iter().map(|(from, to)| to.unwrap_or(at).min(at).saturating_sub((*from).max(since)));
        away.all(|away| away < ttl / 2)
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
    const LIMIT: Duration = Duration::from_secs(2);

    fn released(second: u64, op: u64, hold: u64) -> [Event; 2] {
        let call = Call::Release { hold };
        [
            event(second, EventKind::Invoke { op, call }),
            event(second, EventKind::Ok { op, outcome: Outcome::Done }),
        ]
    }

    fn away(from: u64, to: u64) -> [Event; 2] {
        let fault = EventKind::Fault { id: 7, kind: OUTAGE.into(), target: "all".into(), lasting: true };
        [event(from, fault), event(to, EventKind::Healed { id: 7 })]
    }

    fn of(events: impl IntoIterator<Item = Event>) -> Availability {
        let mut events: Vec<Event> = events.into_iter().collect();
        events.sort_by_key(|event| event.at);
        Availability::of(&events, TTL, LIMIT)
    }

    #[test]
    fn loss_is_excused_only_by_an_outage() {
        let lost =
            || event(20, EventKind::SessionLost { session: "s".into(), reason: "DeadlinePassed".into() });
        assert_eq!(of([lost(), lost()]).lost, 1);
        assert_eq!(of(away(12, 16).into_iter().chain([lost()])).lost, 1);
        assert_eq!(of(away(12, 18).into_iter().chain([lost()])).lost, 0);
        let closed = event(20, EventKind::SessionLost { session: "s".into(), reason: CLOSED.into() });
        assert_eq!(of([closed]).lost, 0);
    }

    #[test]
    fn grant_delay_counts_while_lock_is_free_and_service_up() {
        let handover = |second| {
            let first = [asked(1, 1), granted(1, 1), asked(2, 2)];
            first.into_iter().chain(released(10, 3, 1)).chain([granted(second, 2)])
        };
        assert_eq!(of(handover(12)).problems(), Vec::<String>::new());
        let late = of(handover(13));
        assert_eq!((late.late, late.grants, late.slowest), (1, 1, Duration::from_secs(3)));
        assert_eq!(of(handover(13).chain(away(9, 12))).late, 0);
    }
}
