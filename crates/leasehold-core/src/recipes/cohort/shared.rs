//! Acquiring turns and passing them between the tasks of a cohort.
//!
//! # Implementation
//!
//! See [`crate::recipes::cohort`]. Nothing is woken, dropped or sent under the state's lock.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep_until};
use tokio_util::task::AbortOnDropHandle;

use super::config::CohortConfig;
use super::guard::Turn;
use super::maintenance;
use super::state::{CohortState, HandoffAction, RemovedWaiter, TurnRequestOutcome, TurnResult, Waiter};
use crate::client::held_guard::HeldGuard;
use crate::contract::loss::LossReason;
use crate::engine::held::Held;
use crate::engine::overload::SHED_DETAIL;
use crate::error::{Error, ErrorKind};
use crate::recipes::mutex::Mutex;
use crate::util::acquire_timeout::AcquireTimeout;
use crate::util::environment::deadline_after;
use crate::util::sync::Mutex as Lock;

/// The data shared by a cohort's handles and guards.
pub(super) struct CohortShared {
    pub(super) mutex: Mutex,
    /// The reason why the settings are invalid, if any.
    invalid_reason: Option<&'static str>,
    pub(super) state: Lock<CohortState>,
    /// Wakes the maintenance task.
    pub(super) wake_maintenance: Arc<Notify>,
    /// `true` if the entry being acquired has a predecessor.
    pub(super) others_ahead: Arc<AtomicBool>,
}

impl CohortShared {
    pub(super) fn new(mutex: Mutex, cohort: CohortConfig) -> Self {
        Self {
            invalid_reason: cohort.invalid_reason(mutex.limits()),
            state: Lock::new(CohortState::new(cohort)),
            mutex,
            wake_maintenance: Arc::default(),
            others_ahead: Arc::default(),
        }
    }

    /// Waits for a turn. Returns `None` if the lock stayed busy until the timeout.
    pub(super) async fn acquire(
        self: &Arc<Self>,
        operation: &'static str,
        timeout: AcquireTimeout,
    ) -> Result<Option<Turn>, Error> {
        let since = Instant::now();
        let error = |kind, detail: &str| self.mutex.key().error(kind, operation, detail);
        if let Some(reason) = self.invalid_reason {
            return Err(error(ErrorKind::InvalidArgument, reason));
        }

        let only_if_free = timeout == AcquireTimeout::Immediate;
        let mut place = WaiterGuard { shared: self, ticket: None };
        let mut timer = None;
        loop {
            let mut answer = None;
            let outcome = self.state.lock().request_turn(place.ticket, only_if_free, || {
                let (sender, receiver) = oneshot::channel();
                answer = Some(receiver);
                sender
            });
            let (ticket, start, wake) = match outcome {
                TurnRequestOutcome::Turn(held) => return Ok(Some(Turn::new(held, self.clone()))),
                TurnRequestOutcome::Busy => return Ok(None),
                TurnRequestOutcome::Closed => {
                    return Err(error(ErrorKind::Closed, "the coordinator is shut down"));
                }
                TurnRequestOutcome::Queued { place, start, wake } => (place, start, wake),
            };

            place.ticket = Some(ticket);
            if start {
                maintenance::start(self);
            } else if wake {
                self.wake_maintenance.notify_one();
            }

            let gone = || error(ErrorKind::DriverGone, &LossReason::DriverGone.to_string());
            let Some(mut answer) = answer else { return Err(gone()) };
            if timer.is_none() {
                timer = self.start_timer(since, timeout);
            }

            let answered = tokio::select! {
                biased;
                answered = &mut answer => answered,
                () = wait_for_timer(&mut timer) => return self.timeout_result(operation),
            };
            match answered {
                // The turn was lost in transit. Wait again at the same position.
                Ok(Ok(Some(turn))) if !turn.held().is_held() => {}
                Ok(answer) => {
                    place.ticket = None;
                    return answer.map_err(|error| error.with_operation(operation));
                }
                Err(_) => return Err(gone()),
            }
        }
    }

    /// Starts the timer on the driver, because the caller may have no runtime.
    fn start_timer(&self, since: Instant, timeout: AcquireTimeout) -> Option<AbortOnDropHandle<()>> {
        let AcquireTimeout::After(timeout) = timeout else { return None };
        let deadline = deadline_after(since, timeout)?;

        let driver = &self.mutex.key().coordinator().engine().driver;
        // Even creating a `Sleep` requires a runtime.
        let timer = async move { sleep_until(deadline).await };
        Some(AbortOnDropHandle::new(driver.spawn(timer)))
    }

    fn timeout_result(&self, operation: &'static str) -> Result<Option<Turn>, Error> {
        if self.state.lock().is_held() {
            return Ok(None);
        }

        let key = self.mutex.key();
        if key.coordinator().engine().overload.is_deferring(&key.path(operation)?) {
            return Err(key.error(ErrorKind::Unavailable, operation, SHED_DETAIL));
        }
        if self.others_ahead.load(Ordering::Relaxed) {
            return Ok(None);
        }

        match key.coordinator().engine().connection_error() {
            Some(error) => Err(key.add_context(Error::from_backend(operation, error))),
            None => Err(key.error(ErrorKind::Unavailable, operation, "the service did not answer in time")),
        }
    }

    /// Passes the entry on after a turn. Returns the entry if the caller must release or drop it.
    pub(super) fn on_turn_ended(self: &Arc<Self>, turn: &Held) -> Option<HeldGuard> {
        let writes_resolved = turn.state().end_writes();
        let next = self.state.lock().on_turn_ended(turn, writes_resolved);
        self.run_action(next)
    }

    /// Handles a grant by the service. Returns the entry if no waiter wants it.
    pub(super) fn on_granted(self: &Arc<Self>, entry: HeldGuard, only_if_free: bool) -> Option<HeldGuard> {
        let next = self.state.lock().on_granted(entry, only_if_free);
        self.run_action(next)
    }

    fn run_action(self: &Arc<Self>, mut next: HandoffAction) -> Option<HeldGuard> {
        loop {
            match next {
                HandoffAction::Nothing => return None,
                HandoffAction::Release(entry) => return Some(entry),
                HandoffAction::WatchQueue => {
                    self.wake_maintenance.notify_one();
                    return None;
                }
                HandoffAction::GrantTurn(waiter, held) => {
                    let turn = Turn::new(held, self.clone());
                    match waiter.reply.send(Ok(Some(turn))) {
                        // The waiter was just dropped. Loop, since many may be dropped at once.
                        Err(Ok(Some(turn))) => {
                            let held = turn.into_unused_hold();
                            // An unused turn has sent no writes.
                            let writes_resolved = true;
                            next = self.state.lock().on_turn_ended(&held, writes_resolved);
                        }
                        _ => return None,
                    }
                }
            }
        }
    }

    /// Replies to the waiters without giving them a turn.
    pub(super) fn notify_waiters(waiters: Vec<Waiter>, answer: impl Fn() -> TurnResult) {
        for waiter in waiters {
            // The waiter may have been dropped.
            let _ = waiter.reply.send(answer());
        }
    }
}

/// Waits until the timer expires, or forever if there is no timer.
async fn wait_for_timer(timer: &mut Option<AbortOnDropHandle<()>>) {
    if let Some(running) = timer {
        let has_expired = running.await.is_ok();
        if has_expired {
            return;
        }

        // The driver has stopped. The waiter learns this through its channel.
        *timer = None;
    }

    std::future::pending().await
}

/// A waiter's position, removed on drop.
struct WaiterGuard<'a> {
    shared: &'a CohortShared,
    ticket: Option<u64>,
}

impl Drop for WaiterGuard<'_> {
    fn drop(&mut self) {
        let Some(ticket) = self.ticket else { return };
        let RemovedWaiter { waiter, wake } = self.shared.state.lock().remove_waiter(ticket);
        drop(waiter);

        if wake {
            self.shared.wake_maintenance.notify_one();
        }
    }
}

/// The maintenance task's reference to the shared data. It is weak so that the task doesn't keep
/// the entry or coordinator alive after the last handle is dropped.
pub(super) type WeakShared = Weak<CohortShared>;
