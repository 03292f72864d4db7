//! The tasks that use the service for a flight. The [parent module](super) has the argument.

use tokio::sync::watch;
use tokio::time::Instant;

use super::hold_end::HoldEnd;
use crate::client::coordinator::{HeldGuard, Resource};
use crate::client::flights::{Flight, Phase};
use crate::contract::contenders::Mode;
use crate::contract::key_path::KeyPath;
use crate::engine::acquisition::AcquireOptions;
use crate::error::Error;
use crate::observability::CallerSpan;
use crate::rules::FifoRule;
use crate::util::acquire_timeout::AcquireTimeout;

/// The number of busy tries after which a flight joins the queue.
const MAX_BUSY_TRIES: u32 = 3;

/// A task of a flight.
#[derive(Clone, Copy)]
pub(super) enum Task {
    /// Tries the lock, and waits for the end of the hold.
    Round,
    /// Checks that the service replies.
    Probe,
}

/// The context of a [`Task`].
pub(super) struct Requests {
    pub(super) resource: Resource,
    pub(super) operation: &'static str,
    pub(super) path: KeyPath,
    pub(super) flight: watch::Sender<Flight>,
}

impl Requests {
    /// Runs `task` on the driver, as long as the flight has a caller.
    pub(super) fn spawn(self, task: Task) {
        let engine = self.resource.coordinator().engine().clone();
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
        let mut grant = parent.apply(self.acquire(AcquireTimeout::Immediate)).await?;
        if grant.is_none() {
            let mut busy_tries = 0;
            self.flight.send_modify(|flight| {
                record_reply(flight);
                flight.phase = Phase::Held;
                if flight.busy_tries == 0 {
                    flight.busy_since = Some(Instant::now());
                }
                flight.busy_tries += 1;
                busy_tries = flight.busy_tries;
            });
            if busy_tries < MAX_BUSY_TRIES {
                // The wait can outlast the starting caller, and must not keep its span open.
                drop(parent);
                let ended = self.resource.wait_for(self.operation, HoldEnd::new(self.path.clone()));
                return self.unless_unreachable(ended).await;
            }
            grant = self.unless_unreachable(parent.apply(self.acquire(AcquireTimeout::Never))).await?;
        }
        let Some(ended) = grant.as_ref().map(|grant| grant.held().lost()) else { return Ok(()) };
        self.flight.send_modify(|flight| {
            record_reply(flight);
            flight.phase = Phase::Held;
            let since = flight.busy_since.filter(|_| flight.busy_tries > 0);
            flight.waited = since.map(|since| since.elapsed()).unwrap_or_default();
            flight.busy_tries = 0;
            if !flight.waiters.is_empty() {
                flight.grant = grant.take();
            }
        });
        drop(grant);
        ended.await;
        Ok(())
    }

    async fn probe(&self) -> Result<(), Error> {
        self.resource.entries(self.operation, self.path.clone()).await?;
        self.flight.send_modify(record_reply);
        Ok(())
    }

    async fn acquire(&self, timeout: AcquireTimeout) -> Result<Option<HeldGuard>, Error> {
        let options = AcquireOptions::new(self.operation, &FifoRule, Mode::Exclusive, timeout);
        self.resource.acquire_internal(options).await
    }

    /// Runs `wait` until the coordinator has lost its session and fails to open a new session.
    async fn unless_unreachable<T>(&self, wait: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        let mut sessions = self.resource.coordinator().engine().current_session.clone();
        let refusal =
            async { sessions.wait_for(|session| session.error.is_some()).await.ok()?.error.clone() };
        tokio::select! {
            biased;
            output = wait => output,
            Some(error) = refusal => Err(self.resource.add_context(Error::from_backend(self.operation, error))),
        }
    }
}

fn record_reply(flight: &mut Flight) {
    flight.events.replies += 1;
    flight.last_reply = Some(Instant::now());
}
