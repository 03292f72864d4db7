//! How a caller waits between lookups. See the [parent module](super) for the correctness argument.

use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use super::detach::DroppedAfter;
use super::requests::{Requests, Task};
use crate::client::flights::{EventCounts, Flight, FlightHandle, Phase};
use crate::client::held_guard::HeldGuard;
use crate::client::key_handle::KeyHandle;
use crate::contract::key_path::KeyPath;
use crate::engine::overload::SHED_DETAIL;
use crate::error::{Error, ErrorKind};
use crate::util::acquire_timeout::{AcquireTimeout, Deadline};

/// The number of failed loads after which a waiter gives up.
const MAX_FAILED_LOADS: u64 = 2;

/// The number of retries after which a caller no longer reacts when a hold ends.
const MAX_RETRIES: u64 = 3;

/// The number of retries after which a caller is overdue and ignores cache hits too.
const MAX_RETRIES_AMONG_HITS: u64 = 6;

/// How old the service's last reply can be before a new caller has to probe. This limits the probe
/// rate.
const MAX_REPLY_AGE: Duration = Duration::from_millis(100);

/// What a caller should do next.
pub(super) enum Step {
    /// Reads the cache and carries on if it misses.
    LookUp,
    /// Reads the cache under the lock and loads the value on a miss.
    Load(HeldGuard),
    /// Reads the cache one last time because the timeout has expired. Also ends a dropped call.
    GiveUp,
}

/// A call that has missed the cache.
pub(super) struct Caller<'a> {
    lock: &'a KeyHandle,
    operation: &'static str,
    deadline: Deadline,
    dropped_after: &'a Arc<DroppedAfter>,
    handle: FlightHandle<'a>,
    ticket: u64,
    has_recent_reply: bool,
    at_start: EventCounts,
    at_last_lookup: EventCounts,
    /// The number of retries so far. A lookup is a retry if a hold has ended since the previous
    /// lookup.
    retries: u64,
    is_loader: bool,
}

impl<'a> Caller<'a> {
    pub(super) fn join(
        lock: &'a KeyHandle,
        operation: &'static str,
        path: KeyPath,
        timeout: AcquireTimeout,
        dropped_after: &'a Arc<DroppedAfter>,
    ) -> Self {
        let handle = lock.coordinator().flights().join(path);

        let mut ticket = 0;
        let mut at_start = EventCounts::default();
        let mut last_reply = None;
        handle.flight.send_if_modified(|flight| {
            ticket = flight.next_ticket;
            at_start = flight.events;
            last_reply = flight.last_reply;
            flight.next_ticket += 1;
            false
        });

        Self {
            lock,
            operation,
            deadline: Deadline::new(timeout),
            dropped_after,
            handle,
            ticket,
            has_recent_reply: last_reply.is_some_and(|reply| reply.elapsed() < MAX_REPLY_AGE),
            at_start,
            at_last_lookup: at_start,
            retries: 0,
            is_loader: false,
        }
    }

    /// Waits until the caller has something to do.
    pub(super) async fn next_step(&mut self) -> Result<Step, Error> {
        let step = self.wait().await;
        self.stop_waiting();

        if let Ok(Step::Load(guard)) = &step {
            guard.mark_delivered();
            self.is_loader = true;
        }
        step
    }

    async fn wait(&mut self) -> Result<Step, Error> {
        let engine = self.lock.coordinator().engine();
        let mut sessions = engine.current_session.clone();
        let mut timer = pin!(expired(self.lock, self.deadline));
        let mut is_expired = self.deadline.remaining().is_none();

        while !engine.draining.is_cancelled() {
            let mut step = None;
            let mut task = None;
            let mut events = EventCounts::default();
            let is_dropped = self.dropped_after.initialized();
            self.handle.changes.mark_unchanged();
            self.handle.flight.send_if_modified(|flight| {
                step = self.decide(flight, is_expired);
                events = flight.events;
                if step.is_none() {
                    flight.waiters.insert(self.ticket);
                    if self.is_overdue() {
                        flight.overdue.insert(self.ticket);
                    }
                    task = self.claim_task(flight);
                }
                false
            });

            if let Some(step) = step {
                if events.ended_holds > self.at_last_lookup.ended_holds {
                    self.retries += 1;
                }
                self.at_last_lookup = events;
                return step;
            }

            if let Some(task) = task {
                let lock = self.lock.clone();
                let operation = self.operation;
                let path = self.handle.path.clone();
                let flight = self.handle.flight.clone();
                let dropped_after = self.dropped_after.clone();
                Requests { lock, operation, path, flight, dropped_after }.spawn(task);
            }

            tokio::select! {
                biased;
                () = engine.draining.cancelled() => {}
                // If this channel is closed, the driver has stopped and dropped the flight's tasks.
                changed = sessions.changed() => if changed.is_err() { break },
                _ = self.dropped_after.wait(), if !is_dropped => {}
                () = &mut timer => is_expired = true,
                _ = self.handle.changes.changed() => {}
            }
        }

        Err(self.lock.closed_error(self.operation))
    }

    /// Returns the next step, or `None` if the caller must wait.
    fn decide(&self, flight: &mut Flight, is_expired: bool) -> Option<Result<Step, Error>> {
        let error = |kind, detail| Some(Err(self.lock.error(kind, self.operation, detail)));
        let events = flight.events;

        if events.errors > self.at_start.errors {
            return flight.last_error.clone().map(|error| Err(error.with_operation(self.operation)));
        }
        if events.failed_loads - self.at_start.failed_loads >= MAX_FAILED_LOADS {
            let detail = "two loads failed while this call was waiting; their callers got the errors";
            return error(ErrorKind::LoadFailed, detail);
        }

        let is_oldest = flight.waiters.first().is_none_or(|first| self.ticket <= *first);
        let grant = if is_oldest { flight.grant.take() } else { None };
        if let Some(guard) = grant {
            flight.untaken_grants = 0;
            return Some(Ok(Step::Load(guard)));
        }

        let is_dropped = self.dropped_after.initialized();
        let awaits_running_try = is_oldest && flight.phase == Phase::Trying;
        if is_dropped && !awaits_running_try {
            return Some(Ok(Step::GiveUp));
        }

        let overload = &self.lock.coordinator().engine().overload;
        if is_expired && flight.phase == Phase::Trying && overload.is_deferring(&self.handle.path) {
            return error(ErrorKind::Unavailable, SHED_DETAIL);
        }

        let is_non_blocking = self.deadline.remaining() == Some(AcquireTimeout::Immediate);
        let would_block = is_non_blocking && flight.phase == Phase::Held;
        if self.has_reply(flight) && (is_expired || would_block) {
            return Some(Ok(Step::GiveUp));
        }
        if is_expired {
            return error(ErrorKind::Unavailable, "the service did not answer in time");
        }

        let has_ended = events.ended_holds > self.at_last_lookup.ended_holds;
        let has_hit = events.hits > self.at_last_lookup.hits;
        let should_look_up = (has_hit && !self.is_overdue()) || (has_ended && self.retries < MAX_RETRIES);
        if should_look_up { Some(Ok(Step::LookUp)) } else { None }
    }

    fn is_overdue(&self) -> bool {
        self.retries >= MAX_RETRIES_AMONG_HITS
    }

    /// Returns the task that the caller must start before waiting.
    fn claim_task(&self, flight: &mut Flight) -> Option<Task> {
        match flight.phase {
            Phase::Idle => {
                flight.phase = Phase::Trying;
                Some(Task::Round)
            }
            Phase::Held if !flight.is_probing && !self.has_reply(flight) => {
                flight.is_probing = true;
                Some(Task::Probe)
            }
            Phase::Held | Phase::Trying => None,
        }
    }

    fn has_reply(&self, flight: &Flight) -> bool {
        self.has_recent_reply || flight.events.replies > self.at_start.replies
    }

    /// Leaves an offered grant to the next waiter, or releases it if there is none.
    fn stop_waiting(&self) {
        let mut unwanted_grant = None;
        self.handle.flight.send_if_modified(|flight| {
            flight.waiters.remove(&self.ticket);
            flight.overdue.remove(&self.ticket);
            if flight.waiters.is_empty() {
                unwanted_grant = flight.grant.take();
            }
            flight.grant.is_some()
        });
    }

    /// Returns how long the flight waited for its last grant.
    pub(super) fn waited(&self) -> Duration {
        self.handle.flight.borrow().waited
    }

    /// Makes the waiters read the cache.
    pub(super) fn record_hit(&self) {
        self.handle.flight.send_if_modified(|flight| {
            flight.events.hits += 1;
            if flight.overdue.is_empty() {
                flight.busy_attempts = 0;
            }
            !flight.waiters.is_empty()
        });
    }

    pub(super) fn record_failed_load(&self) {
        self.handle.flight.send_modify(|flight| flight.events.failed_loads += 1);
    }
}

impl Drop for Caller<'_> {
    fn drop(&mut self) {
        self.stop_waiting();
        if self.is_loader && std::thread::panicking() {
            self.record_failed_load();
        }
    }
}

async fn expired(lock: &KeyHandle, deadline: Deadline) {
    match deadline.remaining() {
        Some(AcquireTimeout::Never | AcquireTimeout::Immediate) => pending().await,
        Some(AcquireTimeout::After(time)) => lock.sleep(time).await,
        None => {}
    }
}
