//! The tasks that talk to the service on a flight's behalf. See the [parent module](super) for the
//! correctness argument.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::detach::DroppedAfter;
use super::holder_gone::HolderGone;
use crate::client::flights::{Flight, Phase};
use crate::client::held_guard::HeldGuard;
use crate::client::key_handle::KeyHandle;
use crate::contract::contenders::Mode;
use crate::contract::key_path::KeyPath;
use crate::engine::acquisition::AcquireOptions;
use crate::error::{Error, ErrorKind};
use crate::observability::CallerSpan;
use crate::rules::FifoRule;
use crate::util::acquire_timeout::AcquireTimeout;

/// How many times a flight finds the lock busy before it joins the queue.
const MAX_BUSY_ATTEMPTS: u32 = 3;

/// How long a flight waits behind a single hold before it joins the queue.
const LONG_WAIT: Duration = Duration::from_secs(3);

/// How long a grant is offered to the oldest waiter, and then to all waiters.
const OFFER_TIME: Duration = Duration::from_millis(250);

/// The maximum number of times to double how long a grant is offered to all waiters.
const MAX_OFFER_DOUBLINGS: u32 = 5;

/// A task that runs on a flight's behalf.
#[derive(Clone, Copy)]
pub(super) enum Task {
    /// Tries to take the lock, then waits for the hold to end.
    Round,
    /// Checks that the service replies.
    Probe,
}

/// The context of a [`Task`].
pub(super) struct Requests {
    pub(super) lock: KeyHandle,
    pub(super) operation: &'static str,
    pub(super) path: KeyPath,
    pub(super) flight: watch::Sender<Flight>,
    /// Belongs to the call that started the task.
    pub(super) dropped_after: Arc<DroppedAfter>,
}

impl Requests {
    /// Runs `task` on the driver, as long as the flight has a caller.
    pub(super) fn spawn(self, task: Task) {
        let engine = self.lock.coordinator().engine().clone();
        let parent = CallerSpan::current(engine.origin());
        engine.driver.spawn(async move {
            tokio::select! {
                biased;
                () = self.flight.closed() => {}
                () = self.run(task, parent) => {}
            }
        });
    }

    async fn run(&self, task: Task, parent: CallerSpan) {
        let result = match task {
            Task::Round => self.round(parent).await,
            Task::Probe => self.probe().await,
        };

        let mut lost_grant = None;
        self.flight.send_modify(|flight| {
            match task {
                Task::Round => {
                    flight.phase = Phase::Idle;
                    flight.events.ended_holds += 1;
                    lost_grant = flight.grant.take();
                }
                Task::Probe => flight.is_probing = false,
            }

            if let Err(error) = result {
                flight.events.errors += 1;
                flight.last_error = Some(error);
            }
        });
    }

    async fn round(&self, parent: CallerSpan) -> Result<(), Error> {
        let mut grant = match parent.apply(self.try_acquire()).await {
            // Our caller was dropped before anything was sent. Any other caller starts a new round.
            Err(error) if error.kind() == ErrorKind::Stopped => return Ok(()),
            result => result?,
        };
        if grant.is_none() {
            grant = self.unless_unreachable(self.wait_behind_holder(parent)).await?;
        }

        if let Some(grant) = grant {
            self.offer(grant).await;
        }
        Ok(())
    }

    /// Waits after finding the lock busy. Returns `None` if the hold ended without the flight
    /// getting the lock.
    async fn wait_behind_holder(&self, parent: CallerSpan) -> Result<Option<HeldGuard>, Error> {
        let now = Instant::now();
        let mut busy_attempts = 0;
        self.flight.send_modify(|flight| {
            record_reply(flight);
            flight.phase = Phase::Held;
            if flight.busy_attempts == 0 {
                flight.busy_since = Some(now);
            }
            flight.busy_attempts += 1;
            busy_attempts = flight.busy_attempts;
        });

        if busy_attempts >= MAX_BUSY_ATTEMPTS {
            return parent.apply(self.acquire(None)).await;
        }

        // We may still be waiting after the original caller has gone, so don't keep its span open.
        drop(parent);
        let in_queue = async {
            sleep(LONG_WAIT).await;
            self.acquire(Some(now)).await
        };
        tokio::select! {
            biased;
            grant = in_queue => grant,
            ended = self.lock.wait_for(self.operation, HolderGone::new(self.path.clone())) => ended.map(|()| None),
        }
    }

    /// Offers the grant to the waiters and waits for the hold to end.
    async fn offer(&self, grant: HeldGuard) {
        let mut ended = pin!(grant.held().lost());
        let mut unwanted = Some(grant);
        self.flight.send_modify(|flight| {
            record_reply(flight);
            flight.phase = Phase::Held;

            flight.waited = match flight.busy_since {
                Some(since) if flight.busy_attempts > 0 => since.elapsed(),
                _ => Duration::ZERO,
            };
            flight.busy_attempts = 0;

            if !flight.waiters.is_empty() {
                flight.grant = unwanted.take();
            }
        });
        drop(unwanted);

        tokio::select! {
            biased;
            _ = &mut ended => {}
            () = self.pass_on_untaken_grant() => drop(ended.await),
        }
    }

    /// Takes the grant away from waiters that aren't being polled: first the oldest, then all of
    /// them.
    async fn pass_on_untaken_grant(&self) {
        sleep(OFFER_TIME).await;
        let is_untaken = self.flight.send_if_modified(|flight| {
            // Waiters that are being polled register again, and the first to do so takes the grant.
            if flight.grant.is_some() {
                flight.waiters.clear();
            }
            flight.grant.is_some()
        });
        if !is_untaken {
            return;
        }

        let doublings = self.flight.borrow().untaken_grants.min(MAX_OFFER_DOUBLINGS);
        sleep(OFFER_TIME * 2_u32.pow(doublings)).await;

        let mut untaken = None;
        self.flight.send_if_modified(|flight| {
            untaken = flight.grant.take();
            if untaken.is_some() {
                flight.untaken_grants += 1;
            }
            false
        });
        drop(untaken);
    }

    async fn probe(&self) -> Result<(), Error> {
        self.lock.entries(self.operation, self.path.clone()).await?;
        self.flight.send_modify(record_reply);
        Ok(())
    }

    async fn try_acquire(&self) -> Result<Option<HeldGuard>, Error> {
        let mut options =
            AcquireOptions::new(self.operation, &FifoRule, Mode::Exclusive, AcquireTimeout::Immediate);
        if self.lock.coordinator().engine().overload.is_enabled() {
            options.dropped_after = Some(self.dropped_after.clone());
        }
        self.lock.acquire_internal(options).await
    }

    async fn acquire(&self, waiting_since: Option<Instant>) -> Result<Option<HeldGuard>, Error> {
        let options = AcquireOptions::new(self.operation, &FifoRule, Mode::Exclusive, AcquireTimeout::Never);
        self.lock.acquire_internal(AcquireOptions { waiting_since, ..options }).await
    }

    /// Runs `wait`, giving up if the coordinator loses its session and can't open a new one.
    async fn unless_unreachable<T>(&self, wait: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        let mut sessions = self.lock.coordinator().engine().current_session.clone();
        let refusal =
            async { sessions.wait_for(|session| session.error.is_some()).await.ok()?.error.clone() };

        tokio::select! {
            biased;
            output = wait => output,
            Some(error) = refusal => Err(self.lock.add_context(Error::from_backend(self.operation, error))),
        }
    }
}

fn record_reply(flight: &mut Flight) {
    flight.events.replies += 1;
    flight.last_reply = Some(Instant::now());
}
