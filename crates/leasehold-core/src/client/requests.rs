//! Single requests of recipes to the service, beside the entries that acquisitions own.
//!
//! # Implementation
//!
//! A request is a task on the driver's runtime, where backends expect to be called. It waits for a session that lives, asks, and
//! where the session is lost or the service not reached asks again, within one timeout.
//!
//! - A *read* may be repeated whenever its answer was lost, and ends with its caller: dropping the future aborts the task.
//! - A *write* is repeated only if it was certainly not applied; one whose answer was lost is
//!   [`ErrorKind::Indeterminate`]. It goes on when its caller is gone, as far as its timeout goes: whoever drops the future does not know
//!   whether it was applied. A shutdown waits for it.
//! - A *wait* lasts until its condition is met, its timeout expires, the caller gives up, or the coordinator drains. While the service is not reached it
//!   goes on. It reads, and waits for a version other than the one that it read; so no change is missed, and a waking without a change is
//!   a read more and nothing else. It may create the register that it waits for. That is no write in the sense above: whoever else has
//!   created it meanwhile, and whether or not a lost reply told so, the next read shows one.
//!
//! *A coordinator that drains* goes on to answer reads and writes for as long as it has its session: work under a guard that the shutdown waits for
//! may have its last word to write. It opens no session for them, and ends the waits.
//!
//! *What the timeout bounds.* Nothing is begun after its end. A read under way is dropped then, a write under way is awaited, which the
//! backend bounds by the request time-out: so a write takes at most two of them.
//!
//! *At each await.* The task is dropped only with its runtime, or by a caller who drops a read or a wait: both leave nothing. A write goes with its
//! runtime only, and what became of it then nobody knows.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use crate::client::coordinator::Resource;
use crate::contract::backend::{RegisterWrite, RegisterWriteOutcome, VersionedValue};
use crate::contract::backend_error::{BackendError, BackendErrorKind, Idempotency};
use crate::contract::key_path::KeyPath;
use crate::contract::session_deadline::LossReason;
use crate::engine::queue_entry::transient_backoff;
use crate::engine::{Engine, LiveSession, NoSession};
use crate::error::{Error, ErrorKind};
use crate::util::acquire_timeout::AcquireTimeout;
use crate::util::environment::sleep_until_deadline;

/// Why a request has no answer.
pub(crate) enum RequestError {
    Backend(Arc<BackendError>),
    Closed,
    DriverGone,
    TimedOut,
}

impl RequestError {
    /// The same of a request that changes nothing: there is nothing to be in doubt of.
    pub(crate) fn for_read_only(self) -> Self {
        match self {
            RequestError::Backend(error) if error.kind() == BackendErrorKind::Indeterminate => {
                RequestError::TimedOut
            }
            other => other,
        }
    }
}

impl Resource {
    /// Asks the service for something that changes nothing, for at most the request time-out.
    ///
    /// # Errors
    /// [`ErrorKind::Unavailable`] if there was no answer in time, [`ErrorKind::Closed`], and what the service refuses with.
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
        let answer = AbortOnDrop(self.spawn(task)).await;
        self.map_request_error(operation, answer)
    }

    /// The value of a register.
    ///
    /// # Errors
    /// As [`Resource::read_with_retry`].
    pub(crate) async fn read_register(
        &self,
        operation: &'static str,
        register: &KeyPath,
    ) -> Result<Option<VersionedValue>, Error> {
        let register = register.clone();
        self.read_with_retry(operation, move |live| {
            let register = register.clone();
            async move { live.session.read(&register).await }
        })
        .await
    }

    /// Writes a register, if the write's conditions are met.
    ///
    /// # Errors
    /// As [`Resource::read_with_retry`], and [`ErrorKind::Indeterminate`] if it was sent and not answered. With all others it was certainly not applied, but for
    /// [`ErrorKind::DriverGone`], which tells nothing.
    pub(crate) async fn write_register(
        &self,
        operation: &'static str,
        register: &KeyPath,
        write: RegisterWrite,
    ) -> Result<RegisterWriteOutcome, Error> {
        self.write_with_retry(operation, register, move |live, register| {
            let write = write.clone();
            async move { live.session.write(&register, write).await }
        })
        .await
    }

    /// Writes once more what was written before, where that makes no difference, and reads the register on the same session: what is
    /// read is as new as what the write was answered.
    ///
    /// # Errors
    /// As [`Resource::write_register`].
    pub(crate) async fn repeat_write(
        &self,
        operation: &'static str,
        register: &KeyPath,
        write: RegisterWrite,
    ) -> Result<(Option<RegisterWriteOutcome>, Option<VersionedValue>), Error> {
        self.write_with_retry(operation, register, move |live, register| {
            let write = write.clone();
            async move {
                let written = live.session.write(&register, write).await?;
                let value = live.session.read(&register).await?;
                Ok((Some(written), value))
            }
        })
        .await
    }

    /// Makes a request that may change something. It goes on when its caller is gone.
    async fn write_with_retry<T, F>(
        &self,
        operation: &'static str,
        register: &KeyPath,
        send: impl Fn(Arc<LiveSession>, KeyPath) -> F + Send + Sync + 'static,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, BackendError>> + Send,
        T: Send + 'static,
    {
        let (engine, register) = (self.coordinator().engine().clone(), register.clone());
        let timeout = engine.request_timeout;
        let task = async move {
            request(&engine, Idempotency::AtMostOnce, timeout, |live| send(live, register.clone())).await
        };
        let answer = self.spawn(task).await.ok();
        self.map_request_error(operation, answer)
    }

    /// Waits until the register's value is such that `check` answers something.
    ///
    /// # Errors
    /// [`ErrorKind::Closed`] when the coordinator shuts down meanwhile, and what the service refuses with for good.
    pub(crate) async fn wait_for_register<T>(
        &self,
        operation: &'static str,
        register: &KeyPath,
        check: impl FnMut(Option<&VersionedValue>) -> Option<T> + Send + 'static,
    ) -> Result<T, Error>
    where
        T: Send + 'static,
    {
        match self.wait_for_register_within(operation, register, None, AcquireTimeout::Never, check).await? {
            Some(check) => Ok(check),
            // Only a wait whose timeout expires is over without an answer.
            None => Err(self.error(ErrorKind::Closed, operation, "the wait was given up")),
        }
    }

    /// The same until the timeout; `None` when it is over and the value was read, but was not such.
    /// [`AcquireTimeout::Immediate`] looks once. A register that is absent is created first, if `initial_value` says how.
    ///
    /// # Errors
    /// As [`Resource::wait_for_register`], and [`ErrorKind::Unavailable`] if the value was not read within the timeout.
    pub(crate) async fn wait_for_register_within<T>(
        &self,
        operation: &'static str,
        register: &KeyPath,
        initial_value: Option<Bytes>,
        timeout: AcquireTimeout,
        check: impl FnMut(Option<&VersionedValue>) -> Option<T> + Send + 'static,
    ) -> Result<Option<T>, Error>
    where
        T: Send + 'static,
    {
        let (engine, register) = (self.coordinator().engine().clone(), register.clone());
        let task = async move {
            let limit = match timeout {
                AcquireTimeout::Immediate => Some(engine.request_timeout),
                AcquireTimeout::After(timeout) => Some(timeout),
                AcquireTimeout::Never => None,
            };
            let deadline = limit.and_then(|timeout| Instant::now().checked_add(timeout));
            let once = timeout == AcquireTimeout::Immediate;
            let mut condition = RegisterCondition { register, initial_value, check, once, was_read: false };
            let outcome = tokio::select! {
                outcome = poll_condition(&engine, &mut condition) => Some(outcome),
                () = sleep_until_deadline(deadline) => None,
            };
            match outcome {
                Some(outcome) => outcome,
                None if condition.was_read => Ok(None),
                None => Err(RequestError::TimedOut),
            }
        };
        let answer = AbortOnDrop(self.spawn(task)).await;
        self.map_request_error(operation, answer)
    }

    /// Takes steps until one answers something.
    ///
    /// # Errors
    /// As [`Resource::wait_for_register`].
    pub(crate) async fn wait_for<S: Condition>(
        &self,
        operation: &'static str,
        mut condition: S,
    ) -> Result<S::Output, Error> {
        let engine = self.coordinator().engine().clone();
        let task = async move { poll_condition(&engine, &mut condition).await };
        let answer = AbortOnDrop(self.spawn(task)).await;
        self.map_request_error(operation, answer)
    }

    /// The same until a deadline at most; `None` when that passes.
    ///
    /// # Errors
    /// As [`Resource::wait_for`].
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
        let answer = AbortOnDrop(self.spawn(task)).await;
        self.map_request_error(operation, answer)
    }

    /// Carries out what consists of several requests, to its end also when the caller is gone. A shutdown waits for it.
    ///
    /// # Errors
    /// As [`Resource::read_with_retry`], and [`ErrorKind::Indeterminate`] if a request that changes something was not answered.
    pub(crate) async fn run_to_completion<T: Send + 'static>(
        &self,
        operation: &'static str,
        requests: impl Future<Output = Result<T, RequestError>> + Send + 'static,
    ) -> Result<T, Error> {
        let answer = self.spawn(requests).await.ok();
        self.map_request_error(operation, answer)
    }

    /// Lets time pass, whatever runtime the caller is on.
    pub(crate) async fn sleep(&self, time: Duration) {
        let driver = &self.coordinator().engine().driver;
        // Without its runtime whatever is tried next fails, and says so.
        let _ = AbortOnDrop(driver.spawn(async move { sleep(time).await })).await;
    }

    fn spawn<T: Send + 'static>(
        &self,
        task: impl Future<Output = Result<T, RequestError>> + Send + 'static,
    ) -> JoinHandle<Result<T, RequestError>> {
        let engine = self.coordinator().engine();
        engine.spawn(task)
    }

    /// `None`: the driver's runtime is gone.
    fn map_request_error<T>(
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

/// One step of a wait: looks, and either answers or waits for a change.
///
/// It may be dropped at each of its awaits and taken again, on another session too, and an error that may pass is followed by
/// another step. So a step concludes nothing from the one before but what stays true.
#[async_trait]
pub(crate) trait Condition: Send + 'static {
    /// What the wait is for.
    type Output: Send + 'static;

    /// `None`: something has changed, or may have.
    async fn check_or_wait(&mut self, live: &LiveSession) -> Result<Option<Self::Output>, BackendError>;
}

/// Waits for a value of a register.
struct RegisterCondition<E> {
    register: KeyPath,
    /// What it is created as, if it is absent.
    initial_value: Option<Bytes>,
    check: E,
    /// Only one look, which answers `None` if it is not enough.
    once: bool,
    /// Whether the value was read at all.
    was_read: bool,
}

#[async_trait]
impl<T, E> Condition for RegisterCondition<E>
where
    T: Send + 'static,
    E: FnMut(Option<&VersionedValue>) -> Option<T> + Send + 'static,
{
    type Output = Option<T>;

    async fn check_or_wait(&mut self, live: &LiveSession) -> Result<Option<Option<T>>, BackendError> {
        let value = live.session.read(&self.register).await?;
        self.was_read = true;
        if let (None, Some(value)) = (&value, &self.initial_value) {
            let write = RegisterWrite { value: value.clone(), if_version: Some(0), if_held: None };
            live.session.write(&self.register, write).await?;
            return Ok(None);
        }
        let check = (self.check)(value.as_ref());
        if check.is_some() || self.once {
            return Ok(Some(check));
        }
        let seen = value.map_or(0, |value| value.version);
        live.session.register_changed(&self.register, seen).await.map(|()| None)
    }
}

/// Takes steps until one answers something, or the coordinator drains.
async fn poll_condition<S: Condition>(engine: &Engine, condition: &mut S) -> Result<S::Output, RequestError> {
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
                    check_retryable(&live, error, Idempotency::ReadOnly)?;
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

/// A session that lives. A coordinator that drains does not get another one.
async fn session(engine: &Engine) -> Result<Arc<LiveSession>, RequestError> {
    tokio::select! {
        biased;
        live = engine.live_session() => live.map_err(no_session),
        () = engine.draining.cancelled() => Err(RequestError::Closed),
    }
}

/// One of the requests of [`Resource::run_to_completion`], which may be made again whatever became of it, for at most the request time-out.
pub(crate) async fn request_idempotent<T, F>(
    engine: &Engine,
    send: impl Fn(Arc<LiveSession>) -> F,
) -> Result<T, RequestError>
where
    F: Future<Output = Result<T, BackendError>>,
{
    request(engine, Idempotency::Idempotent, engine.request_timeout, send).await
}

/// Asks until there is an answer, for at most `timeout`.
async fn request<T, F>(
    engine: &Engine,
    idempotency: Idempotency,
    timeout: Duration,
    send: impl Fn(Arc<LiveSession>) -> F,
) -> Result<T, RequestError>
where
    F: Future<Output = Result<T, BackendError>>,
{
    let deadline = Instant::now().checked_add(timeout);
    let mut backoff = transient_backoff(&engine.random_source);
    // Why the last try failed, where that says more than that time is up.
    let mut last = RequestError::TimedOut;
    loop {
        let live = tokio::select! {
            biased;
            live = session(engine) => live?,
            () = sleep_until_deadline(deadline) => return Err(last),
        };
        let response = send(live.clone());
        let answer = match idempotency {
            Idempotency::AtMostOnce | Idempotency::Idempotent => response.await,
            Idempotency::ReadOnly => tokio::select! {
                biased;
                answer = response => answer,
                () = sleep_until_deadline(deadline) => return Err(last),
            },
        };
        match answer {
            Ok(answer) => return Ok(answer),
            Err(error) => last = check_retryable(&live, error, idempotency)?,
        }
        let delay = backoff.next_delay();
        if deadline.is_some_and(|deadline| Instant::now() + delay >= deadline) {
            return Err(last);
        }
        sleep(delay).await;
    }
}

/// What to say if there is no time to make the request again; an error if it must not be made again.
fn check_retryable(
    live: &LiveSession,
    error: BackendError,
    idempotency: Idempotency,
) -> Result<RequestError, RequestError> {
    match error.kind() {
        // Decided before anything was done, and the next session may do it.
        BackendErrorKind::SessionLost => {
            live.mark_ended();
            Ok(RequestError::TimedOut)
        }
        BackendErrorKind::Unavailable => Ok(RequestError::Backend(Arc::new(error))),
        BackendErrorKind::Indeterminate if idempotency == Idempotency::Idempotent => {
            Ok(RequestError::Backend(Arc::new(error)))
        }
        // What changes nothing, or as well the next time, was merely not answered.
        BackendErrorKind::Indeterminate if idempotency == Idempotency::ReadOnly => Ok(RequestError::TimedOut),
        _ => Err(RequestError::Backend(Arc::new(error))),
    }
}

/// A task that nobody needs when nobody awaits it.
pub(crate) struct AbortOnDrop<T>(pub(crate) JoinHandle<T>);

impl<T> Future for AbortOnDrop<T> {
    /// `None`: the task's runtime is gone.
    type Output = Option<T>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<T>> {
        Pin::new(&mut self.0).poll(context).map(Result::ok)
    }
}

impl<T> Drop for AbortOnDrop<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}

#[cfg(test)]
mod tests;
