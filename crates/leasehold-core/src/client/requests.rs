//! Requests that recipes send outside of acquisitions.
//!
//! # Implementation
//!
//! 1. Each request runs as a task on the driver, as the backend contract requires. The task waits
//!    for a live session. It retries within a single timeout if the session is lost or the service
//!    is unreachable.
//! 2. A *read* is also retried after a lost reply. Dropping the caller's future aborts the task.
//! 3. A *write* is retried only if it definitely wasn't applied, and a lost reply results in
//!    [`ErrorKind::Indeterminate`]. If the caller's future is dropped, the write carries on until
//!    its timeout, with an unknown outcome, and a shutdown waits for it. The exception is a write
//!    that is still waiting for the [limiter](crate::engine::limiter), which is cancelled to keep
//!    abandoned writes out of the backlog.
//! 4. A *wait* lasts until its condition is met, its timeout expires, the caller drops it, or the
//!    coordinator drains. It survives outages.
//! 5. A draining coordinator serves reads and writes for as long as its session lasts, so that
//!    holders can save their final state. It doesn't open a new session.
//! 6. Once the timeout expires, no more retries start, and a read that is being retried is dropped.
//!    The first attempt is allowed to finish, since it may have to wait for the limiter or send
//!    several requests, each with its own timeout.
//! 7. A dropped read or wait leaves nothing behind. A write task is dropped only with its runtime,
//!    and its outcome is then unknown.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::FutureExt;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::client::key_handle::KeyHandle;
use crate::contract::backend_error::{BackendError, BackendErrorKind, Idempotency};
use crate::contract::key_path::KeyPath;
use crate::contract::loss::LossReason;
use crate::contract::queue::Entry;
use crate::contract::session::Session;
use crate::engine::limiter::Lane;
use crate::engine::queue_entry::transient_backoff;
use crate::engine::{Engine, LiveSession, NoSession};
use crate::error::{Error, ErrorKind};
use crate::util::environment::{deadline_after, sleep_until_deadline};

/// Why a request failed.
pub(crate) enum RequestError {
    Backend(Arc<BackendError>),
    Closed,
    DriverGone,
    TimedOut,
}

impl RequestError {
    fn is_indeterminate(&self) -> bool {
        matches!(self, Self::Backend(error) if error.kind() == BackendErrorKind::Indeterminate)
    }

    pub(super) fn is_transient(&self) -> bool {
        match self {
            Self::Backend(error) => error.is_transient(),
            Self::TimedOut => true,
            Self::Closed | Self::DriverGone => false,
        }
    }

    /// Replaces `Indeterminate` with `TimedOut`, because a read can't have changed anything.
    pub(crate) fn for_read_only(self) -> Self {
        if self.is_indeterminate() { Self::TimedOut } else { self }
    }
}

impl KeyHandle {
    /// Sends a read-only request, retrying until the request timeout.
    ///
    /// # Errors
    /// [`ErrorKind::Unavailable`] if no reply arrives in time, [`ErrorKind::Closed`], or the
    /// service's error.
    pub(crate) async fn read_with_retry<T, F>(
        &self,
        operation: &'static str,
        send: impl Fn(Arc<LiveSession>) -> F + Send + Sync + 'static,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, BackendError>> + Send,
        T: Send + 'static,
    {
        let engine = self.coordinator().engine().clone();
        let timeout = engine.request_timeout;
        let task = async move { request(&engine, Idempotency::ReadOnly, timeout, send).await };

        let answer = AbortOnDropHandle::new(self.spawn(task)).await.ok();
        self.map_request_error(operation, answer)
    }

    /// Reads all entries of a queue from the service, in queue order.
    ///
    /// # Errors
    /// The same errors as [`KeyHandle::read_with_retry`].
    pub(crate) async fn entries(&self, operation: &'static str, queue: KeyPath) -> Result<Vec<Entry>, Error> {
        let read = move |live: Arc<LiveSession>| {
            let queue = live.session.queue(&queue);
            async move { queue.entries().await }
        };
        self.read_with_retry(operation, read).await
    }

    /// Sends a request that may change data. The request continues if the caller is dropped.
    pub(super) async fn write_with_retry<T, F>(
        &self,
        operation: &'static str,
        register: &KeyPath,
        send: impl Fn(Arc<dyn Session>, KeyPath) -> F + Send + Sync + 'static,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, BackendError>> + Send,
        T: Send + 'static,
    {
        let engine = self.coordinator().engine().clone();
        let register = register.clone();
        let timeout = engine.request_timeout;
        let caller_gone = CancellationToken::new();
        let _caller = caller_gone.clone().drop_guard();

        let task = async move {
            let send = &send;
            let register = &register;
            let caller_gone = &caller_gone;
            let send = |live: Arc<LiveSession>| async move {
                let slot = tokio::select! {
                    biased;
                    slot = live.limiter.admit(Lane::New) => slot?,
                    () = caller_gone.cancelled() => {
                        return Err(BackendError::new(BackendErrorKind::Withdrawn, "the caller is gone"));
                    }
                };
                slot.run(send(live.admitted.clone(), register.clone())).await
            };
            request(&engine, Idempotency::AtMostOnce, timeout, send).await
        };

        let answer = self.spawn(task).await.ok();
        self.map_request_error(operation, answer)
    }

    /// Waits until `condition` is met.
    ///
    /// # Errors
    /// Returns [`ErrorKind::Closed`] if the coordinator shuts down, or any permanent error from the
    /// service.
    pub(crate) async fn wait_for<S: Condition>(
        &self,
        operation: &'static str,
        mut condition: S,
    ) -> Result<S::Output, Error> {
        let engine = self.coordinator().engine().clone();
        let task = async move { poll_condition(&engine, &mut condition).await };

        let answer = AbortOnDropHandle::new(self.spawn(task)).await.ok();
        self.map_request_error(operation, answer)
    }

    /// Waits until `condition` is met. Returns `None` if the deadline passes first.
    ///
    /// # Errors
    /// The same errors as [`KeyHandle::wait_for`].
    pub(crate) async fn wait_for_with_deadline<S: Condition>(
        &self,
        operation: &'static str,
        deadline: Option<Instant>,
        mut condition: S,
    ) -> Result<Option<S::Output>, Error> {
        let engine = self.coordinator().engine().clone();
        let task = async move {
            tokio::select! {
                outcome = poll_condition(&engine, &mut condition) => outcome.map(Some),
                () = sleep_until_deadline(deadline) => Ok(None),
            }
        };

        let answer = AbortOnDropHandle::new(self.spawn(task)).await.ok();
        self.map_request_error(operation, answer)
    }

    /// Runs a sequence of requests to completion, even if the caller is dropped. A shutdown waits
    /// for it.
    ///
    /// # Errors
    /// The same errors as [`KeyHandle::read_with_retry`], and [`ErrorKind::Indeterminate`] if a
    /// write got no reply.
    pub(crate) async fn run_to_completion<T: Send + 'static>(
        &self,
        operation: &'static str,
        requests: impl Future<Output = Result<T, RequestError>> + Send + 'static,
    ) -> Result<T, Error> {
        let answer = self.spawn(requests).await.ok();
        self.map_request_error(operation, answer)
    }

    /// Waits up to the request timeout for the entries of this coordinator's dropped guards to
    /// leave the queue.
    pub(crate) async fn wait_for_withdrawals(&self, queue: &KeyPath) {
        let engine = self.coordinator().engine();
        tokio::select! {
            biased;
            () = engine.withdrawals.wait(queue.as_str()) => {}
            () = self.sleep(engine.request_timeout) => {}
        }
    }

    /// Sleeps on the driver, so the caller doesn't need a tokio runtime.
    pub(crate) async fn sleep(&self, time: Duration) {
        let driver = &self.coordinator().engine().driver;
        let active = self.keep_turn();
        let sleeping = driver.spawn(async move {
            let _active = active;
            sleep(time).await;
        });

        // If the driver is gone, the next request reports the error.
        let _ = AbortOnDropHandle::new(sleeping).await;
    }

    pub(super) fn spawn<T: Send + 'static>(
        &self,
        task: impl Future<Output = Result<T, RequestError>> + Send + 'static,
    ) -> JoinHandle<Result<T, RequestError>> {
        let active = self.keep_turn();
        self.coordinator().engine().spawn(task.inspect(move |_| drop(active)))
    }

    /// Converts a task's result. `None` means that the driver's runtime has shut down.
    pub(super) fn map_request_error<T>(
        &self,
        operation: &'static str,
        answer: Option<Result<T, RequestError>>,
    ) -> Result<T, Error> {
        let engine = self.coordinator().engine();
        let error = |kind, detail: &str| Err(self.error(kind, operation, detail));
        let backend = |error| Err(self.add_context(Error::from_backend(operation, error)));

        match answer {
            Some(Ok(answer)) => Ok(answer),
            Some(Err(RequestError::Backend(error))) => backend(error),
            Some(Err(RequestError::Closed)) => error(ErrorKind::Closed, "the coordinator is shut down"),
            Some(Err(RequestError::TimedOut)) => match engine.connection_error() {
                Some(error) => backend(error),
                None => error(ErrorKind::Unavailable, "the service did not answer in time"),
            },
            Some(Err(RequestError::DriverGone)) | None => {
                error(ErrorKind::DriverGone, &LossReason::DriverGone.to_string())
            }
        }
    }
}

/// A condition to wait for.
///
/// `check_or_wait` may be dropped at any await and called again, even on another session. It is
/// also called again after a transient error. Any state kept between calls must stay valid in these
/// cases.
#[async_trait]
pub(crate) trait Condition: Send + 'static {
    /// The result of the wait.
    type Output: Send + 'static;

    /// Returns `Some` if the condition is met. Otherwise waits for a possible change and returns
    /// `None`.
    async fn check_or_wait(&mut self, live: &LiveSession) -> Result<Option<Self::Output>, BackendError>;
}

/// Checks `condition` until it is met or the coordinator drains.
pub(super) async fn poll_condition<S: Condition>(
    engine: &Engine,
    condition: &mut S,
) -> Result<S::Output, RequestError> {
    let steps = async {
        let mut backoff = transient_backoff(&engine.random_source);
        loop {
            let live = engine.live_session().await.map_err(no_session)?;
            let stepped = tokio::select! {
                stepped = condition.check_or_wait(&live) => stepped,
                _ = live.liveness().wait_loss_noticed() => continue,
            };

            match stepped {
                Ok(Some(output)) => return Ok(output),
                Ok(None) => backoff = transient_backoff(&engine.random_source),
                Err(error) => {
                    if let Failure::Final(error) = handle_error(&live, error, Idempotency::ReadOnly) {
                        return Err(error);
                    }
                    sleep(backoff.next_delay()).await;
                }
            }
        }
    };

    tokio::select! {
        biased;
        () = engine.draining.cancelled() => Err(RequestError::Closed),
        output = steps => output,
    }
}

fn no_session(error: NoSession) -> RequestError {
    match error {
        NoSession::Refused(error) => RequestError::Backend(error),
        NoSession::Closed => RequestError::Closed,
        NoSession::DriverGone => RequestError::DriverGone,
    }
}

/// Waits for a live session. A coordinator that is shutting down doesn't open a new one.
async fn session(engine: &Engine) -> Result<Arc<LiveSession>, RequestError> {
    tokio::select! {
        biased;
        live = engine.live_session() => live.map_err(no_session),
        () = engine.draining.cancelled() => Err(RequestError::Closed),
    }
}

/// Sends an idempotent request, retrying until the request timeout. For use in
/// [`KeyHandle::run_to_completion`].
pub(crate) async fn request_idempotent<T, F>(
    engine: &Engine,
    send: impl Fn(Arc<LiveSession>) -> F,
) -> Result<T, RequestError>
where
    F: Future<Output = Result<T, BackendError>>,
{
    request(engine, Idempotency::Idempotent, engine.request_timeout, send).await
}

/// Sends a request, retrying until `timeout`.
pub(super) async fn request<T, F>(
    engine: &Engine,
    idempotency: Idempotency,
    timeout: Duration,
    send: impl Fn(Arc<LiveSession>) -> F,
) -> Result<T, RequestError>
where
    F: Future<Output = Result<T, BackendError>>,
{
    let deadline = deadline_after(Instant::now(), timeout);
    let mut backoff = transient_backoff(&engine.random_source);
    // The error to report if we time out.
    let mut last = RequestError::TimedOut;
    let mut is_retry = false;

    loop {
        let live = tokio::select! {
            biased;
            live = session(engine) => live?,
            () = sleep_until_deadline(deadline) => return Err(last),
        };

        let response = send(live.clone());
        let may_drop = is_retry && idempotency == Idempotency::ReadOnly;
        let answer = tokio::select! {
            biased;
            answer = response => answer,
            () = sleep_until_deadline(deadline), if may_drop => return Err(last),
        };
        match answer {
            Ok(answer) => return Ok(answer),
            Err(error) => match handle_error(&live, error, idempotency) {
                Failure::Final(error) => return Err(error),
                // A request with a lost reply may have been applied, even if every retry fails.
                Failure::Retryable(_) if last.is_indeterminate() => {}
                Failure::Retryable(error) => last = error,
            },
        }

        let delay = backoff.next_delay();
        if deadline.is_some_and(|deadline| Instant::now() + delay >= deadline) {
            return Err(last);
        }
        sleep(delay).await;
        is_retry = true;
    }
}

/// Whether a failed attempt can be retried.
enum Failure {
    /// The request may be retried. Contains the error to report if no time is left.
    Retryable(RequestError),
    /// The request must not be retried.
    Final(RequestError),
}

/// Classifies an attempt's error and, if the session was lost, marks it as ended.
fn handle_error(live: &LiveSession, error: BackendError, idempotency: Idempotency) -> Failure {
    match error.kind() {
        // The request was not applied, and may succeed on the next session.
        BackendErrorKind::SessionLost => {
            live.mark_ended();
            Failure::Retryable(RequestError::TimedOut)
        }
        BackendErrorKind::Unavailable => Failure::Retryable(RequestError::Backend(Arc::new(error))),
        BackendErrorKind::Indeterminate if idempotency == Idempotency::Idempotent => {
            Failure::Retryable(RequestError::Backend(Arc::new(error)))
        }
        // A lost reply to a read is just a timeout.
        BackendErrorKind::Indeterminate if idempotency == Idempotency::ReadOnly => {
            Failure::Retryable(RequestError::TimedOut)
        }
        _ => Failure::Final(RequestError::Backend(Arc::new(error))),
    }
}

#[cfg(test)]
mod tests;
