//! The waits of a caller between its lookups. The [parent module](super) has the argument.

use std::future::pending;
use std::pin::Pin;

use tokio::sync::{OwnedMutexGuard, watch};
use tokio::task::coop::unconstrained;

use super::hold_end::HoldEnd;
use crate::client::coordinator::{AcquireOptions, HeldGuard, Resource};
use crate::client::flights::{Progress, Seat};
use crate::contract::contenders::Mode;
use crate::contract::key_path::KeyPath;
use crate::error::{Error, ErrorKind};
use crate::rules::FifoRule;
use crate::util::acquire_timeout::{AcquireTimeout, Deadline};

/// The number of failed loads after which a waiter gives up.
const MAX_FAILED_LOADS: u64 = 2;

/// The number of tries before a caller joins the queue.
const MAX_TRIES: u32 = 3;

/// The next action of a caller.
pub(super) enum Step {
    /// Reads the cache, and continues after a miss.
    LookUp,
    /// Reads the cache under the lock, and loads after a miss.
    Load(HeldGuard),
    /// Reads the cache a last time, because the timeout has expired.
    GiveUp,
}

enum Turn {
    Awaited(Pin<Box<dyn Future<Output = OwnedMutexGuard<()>> + Send + Sync>>),
    Taken { _guard: OwnedMutexGuard<()> },
}

/// A call that has missed the cache.
pub(super) struct Caller<'a> {
    resource: &'a Resource,
    operation: &'static str,
    deadline: Deadline,
    turn: Turn,
    tries: u32,
    progress: watch::Receiver<Progress>,
    at_start: Progress,
    /// Dropped after `turn`, so a name never has two turns.
    seat: Seat<'a>,
}

impl<'a> Caller<'a> {
    pub(super) fn join(
        resource: &'a Resource,
        operation: &'static str,
        path: KeyPath,
        timeout: AcquireTimeout,
    ) -> Self {
        let seat = resource.coordinator().flights().join(path);
        let mut progress = seat.progress.subscribe();
        let at_start = progress.borrow_and_update().clone();
        // A free turn must not look taken because the task's budget is spent.
        let turn = Turn::Awaited(Box::pin(unconstrained(seat.turn.clone().lock_owned())));
        Self {
            resource,
            operation,
            deadline: Deadline::new(timeout),
            turn,
            tries: 0,
            progress,
            at_start,
            seat,
        }
    }

    /// Waits until the caller has something to do.
    pub(super) async fn next_step(&mut self) -> Result<Step, Error> {
        let Turn::Awaited(turn) = &mut self.turn else { return self.contend().await };
        tokio::select! {
            biased;
            () = self.resource.coordinator().engine().draining.cancelled() => {
                return Err(self.error(ErrorKind::Closed, "the coordinator is shut down"));
            }
            _guard = turn => self.turn = Turn::Taken { _guard },
            _ = self.progress.changed() => {}
            () = expired(self.resource, self.deadline) => return self.timed_out(),
        }
        let progress = self.progress.borrow_and_update().clone();
        match progress.last_error {
            Some(error) if progress.errors > self.at_start.errors => {
                Err(error.with_operation(self.operation))
            }
            _ if progress.failed_loads - self.at_start.failed_loads >= MAX_FAILED_LOADS => {
                let detail = "two loads have failed during the wait; their callers got the errors";
                Err(self.error(ErrorKind::LoadFailed, detail))
            }
            _ => Ok(Step::LookUp),
        }
    }

    /// Makes the waiters read the cache, if this caller has the turn.
    pub(super) fn wake_waiters(&self) {
        self.publish(|_| {});
    }

    pub(super) fn record_failed_load(&self) {
        self.publish(|progress| progress.failed_loads += 1);
    }

    fn publish(&self, change: impl FnOnce(&mut Progress)) {
        if matches!(self.turn, Turn::Taken { .. }) {
            self.seat.progress.send_modify(change);
        }
    }

    /// Acquires the lock, or waits for the end of the current hold. Requires the turn.
    async fn contend(&mut self) -> Result<Step, Error> {
        self.tries += 1;
        let is_try = self.deadline.remaining() == Some(AcquireTimeout::Immediate);
        let step = tokio::select! {
            biased;
            () = expired(self.resource, self.deadline), if !is_try => return self.timed_out(),
            step = self.acquire_or_wait(is_try) => step,
        };
        step.inspect_err(|error| {
            self.publish(|progress| {
                progress.errors += 1;
                progress.last_error = Some(error.clone());
                progress.has_reply = false;
            });
        })
    }

    async fn acquire_or_wait(&self, is_try: bool) -> Result<Step, Error> {
        let options = |timeout| AcquireOptions::new(self.operation, &FifoRule, Mode::Exclusive, timeout);
        if self.tries > MAX_TRIES {
            let queued = self.resource.acquire_without_timeout(options(AcquireTimeout::Never));
            return self.unless_unreachable(queued).await.map(Step::Load);
        }
        let guard = self.resource.acquire_within(options(AcquireTimeout::Immediate)).await?;
        self.seat.progress.send_if_modified(|progress| {
            progress.has_reply = true;
            false
        });
        match guard {
            Some(guard) => Ok(Step::Load(guard)),
            None if is_try => Ok(Step::GiveUp),
            None => {
                let ended = self.resource.wait_for(self.operation, HoldEnd::new(self.seat.path().clone()));
                self.unless_unreachable(ended).await.map(|()| Step::LookUp)
            }
        }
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

    /// Tells a running load from a silent service. A caller with a zero timeout has given the
    /// service no time to reply.
    fn timed_out(&self) -> Result<Step, Error> {
        if self.progress.borrow().has_reply || self.deadline.remaining() == Some(AcquireTimeout::Immediate) {
            return Ok(Step::GiveUp);
        }
        Err(self.error(ErrorKind::Unavailable, "the service did not answer in time"))
    }

    fn error(&self, kind: ErrorKind, detail: &str) -> Error {
        self.resource.error(kind, self.operation, detail)
    }
}

impl Drop for Caller<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.record_failed_load();
        }
    }
}

async fn expired(resource: &Resource, deadline: Deadline) {
    match deadline.remaining() {
        Some(AcquireTimeout::Never) => pending().await,
        Some(AcquireTimeout::After(time)) => resource.sleep(time).await,
        Some(AcquireTimeout::Immediate) | None => {}
    }
}
