//! The tasks of one cohort: how one of them gets a turn, and passes it on.
//!
//! # Implementation
//!
//! The argument stands in [`crate::cohort`]. Nothing is woken, dropped or sent under the lock of the state.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep_until};

use super::bounds::Cohort;
use super::guard::Turn;
use super::keeper;
use super::state::{Answer, Arrival, Next, State, Waiter};
use crate::budget::Patience;
use crate::coordinator::HeldGuard;
use crate::error::{Error, ErrorKind};
use crate::held::Held;
use crate::liveness::LossReason;
use crate::mutex::Mutex;
use crate::requests::AbortOnDrop;
use crate::stats::{Outcome, Recorder};
use crate::sync::Mutex as Lock;

/// What the members of a cohort share.
pub(super) struct Members {
    pub(super) mutex: Mutex,
    /// Why nothing can be locked.
    objection: Option<&'static str>,
    pub(super) stats: Arc<Recorder>,
    pub(super) state: Lock<State>,
    /// Wakes the keeper.
    pub(super) bell: Arc<Notify>,
    /// Whether others are ahead of the entry that is asked for.
    pub(super) others_ahead: Arc<AtomicBool>,
}

impl Members {
    pub(super) fn new(mutex: Mutex, cohort: Cohort) -> Self {
        let stats = Arc::<Recorder>::default();
        Self {
            objection: cohort.objection(mutex.limits()),
            state: Lock::new(State::new(cohort, stats.clone())),
            mutex,
            stats,
            bell: Arc::default(),
            others_ahead: Arc::default(),
        }
    }

    /// Waits for a turn; `None` if others had the lock for as long as the patience went.
    pub(super) async fn acquire(
        self: &Arc<Self>,
        operation: &'static str,
        patience: Patience,
    ) -> Result<Option<Turn>, Error> {
        let mut call = Call { stats: &self.stats, since: Instant::now(), outcome: Outcome::Cancelled };
        let acquired = self.wait(operation, patience, call.since).await;
        call.outcome = match &acquired {
            Ok(Some(_)) => Outcome::Acquired(call.since.elapsed()),
            Ok(None) if patience == Patience::Try => Outcome::Contended,
            Ok(None) => Outcome::TimedOut,
            Err(_) => Outcome::Failed,
        };
        acquired
    }

    async fn wait(
        self: &Arc<Self>,
        operation: &'static str,
        patience: Patience,
        since: Instant,
    ) -> Result<Option<Turn>, Error> {
        let error = |kind, detail: &str| self.mutex.named().error(kind, operation, detail);
        if let Some(objection) = self.objection {
            return Err(error(ErrorKind::InvalidArgument, objection));
        }
        let only_if_free = patience == Patience::Try;
        let mut place = Place { members: self, number: None };
        let mut time = None;
        loop {
            let mut answer = None;
            let arrival = self.state.lock().arrive(place.number, only_if_free, || {
                let (sender, receiver) = oneshot::channel();
                answer = Some(receiver);
                sender
            });
            let (number, start, wake) = match arrival {
                Arrival::Turn(held) => return Ok(Some(Turn::new(held, self.clone()))),
                Arrival::Busy => return Ok(None),
                Arrival::Closed => return Err(error(ErrorKind::Closed, "the coordinator is shut down")),
                Arrival::Waits { place, start, wake } => (place, start, wake),
            };
            place.number = Some(number);
            if start {
                keeper::start(self);
            } else if wake {
                self.bell.notify_one();
            }
            let gone = || error(ErrorKind::DriverGone, &LossReason::DriverGone.to_string());
            let Some(mut answer) = answer else { return Err(gone()) };
            if time.is_none() {
                time = self.time(since, patience);
            }
            let answered = tokio::select! {
                biased;
                answered = &mut answer => answered,
                () = passed(&mut time) => return self.out_of_time(operation),
            };
            match answered {
                // It was lost on its way: then again, on the same place.
                Ok(Ok(Some(turn))) if !turn.held().is_held() => {}
                Ok(answer) => {
                    place.number = None;
                    return answer.map_err(|error| error.of_operation(operation));
                }
                Err(_) => return Err(gone()),
            }
        }
    }

    /// Passes when the patience is over, by the driver's clock: the caller may have no runtime.
    fn time(&self, since: Instant, patience: Patience) -> Option<AbortOnDrop<()>> {
        let Patience::For(patience) = patience else { return None };
        let deadline = since.checked_add(patience)?;
        let driver = &self.mutex.named().coordinator().engine().driver;
        Some(AbortOnDrop(driver.spawn(sleep_until(deadline))))
    }

    fn out_of_time(&self, operation: &'static str) -> Result<Option<Turn>, Error> {
        if self.state.lock().is_held() || self.others_ahead.load(Ordering::Relaxed) {
            return Ok(None);
        }
        let named = self.mutex.named();
        Err(match named.coordinator().engine().connection_error() {
            Some(error) => named.with_name(Error::from_backend(operation, error)),
            None => named.error(ErrorKind::Unavailable, operation, "the service did not answer in time"),
        })
    }

    /// A turn is over: passes the entry on. Answers the entry if it is to be given up, which its drop does.
    pub(super) fn turn_ended(self: &Arc<Self>, turn: &Held) -> Option<HeldGuard> {
        let settled = turn.state().end_writes();
        let next = self.state.lock().turn_ended(turn.fencing_token(), settled);
        self.follow(next)
    }

    /// The service has granted an entry. Answers it if nobody wants it.
    pub(super) fn granted(self: &Arc<Self>, entry: HeldGuard, only_if_free: bool) -> Option<HeldGuard> {
        let next = self.state.lock().granted(entry, only_if_free);
        self.follow(next)
    }

    fn follow(self: &Arc<Self>, mut next: Next) -> Option<HeldGuard> {
        loop {
            match next {
                Next::Nothing => return None,
                Next::Leave(entry) => return Some(entry),
                Next::Watch => {
                    self.bell.notify_one();
                    return None;
                }
                Next::Turn(waiter, held) => {
                    let turn = Turn::new(held, self.clone());
                    match waiter.answer.send(Ok(Some(turn))) {
                        // Gone at this moment. In a loop, since many may go at once.
                        Err(Ok(Some(turn))) => {
                            let held = turn.forgo();
                            next = self.state.lock().turn_ended(held.fencing_token(), true);
                        }
                        _ => return None,
                    }
                }
            }
        }
    }

    /// Tells them something else than a turn.
    pub(super) fn tell(waiters: Vec<Waiter>, answer: impl Fn() -> Answer) {
        for waiter in waiters {
            // Whoever has asked may be gone.
            let _ = waiter.answer.send(answer());
        }
    }
}

/// Resolves when the time has passed, if there is an end of it.
async fn passed(time: &mut Option<AbortOnDrop<()>>) {
    if let Some(running) = time {
        if running.await.is_some() {
            return;
        }
        // The driver is gone, of which whoever waits is told.
        *time = None;
    }
    std::future::pending().await
}

/// A place among those who wait, until it is dropped.
struct Place<'a> {
    members: &'a Members,
    number: Option<u64>,
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let Some(number) = self.number else { return };
        let (waiter, wake) = self.members.state.lock().depart(number);
        drop(waiter);
        if wake {
            self.members.bell.notify_one();
        }
    }
}

/// Counts a call when it ends, however it does.
struct Call<'a> {
    stats: &'a Recorder,
    since: Instant,
    outcome: Outcome,
}

impl Drop for Call<'_> {
    fn drop(&mut self) {
        self.stats.acquisition(self.outcome);
    }
}

/// As the keeper knows them: so that it keeps neither the entry nor the coordinator for members that are gone.
pub(super) type Known = Weak<Members>;
