//! Waiting for a register's content to meet a condition.
//!
//! # Implementation
//!
//! 1. A waiter reads the register and then waits for a different version, so it can't miss a change
//!    that persists. All waiters in a session [share](crate::engine::register_view) these requests.
//! 2. Deleting a register changes its version to 0, and recreating it gives it a higher version
//!    (`Session` contract, clause 5). Either way, the version differs and the waiter wakes up.
//! 3. [`crate::client::requests`] resumes waiting after an outage and handles dropped futures.

use std::sync::Arc;

use async_trait::async_trait;
use tokio::sync::Mutex;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use crate::client::key_handle::KeyHandle;
use crate::client::requests::{Condition, RequestError, poll_condition, request};
use crate::contract::backend_error::{BackendError, Idempotency};
use crate::contract::key_path::KeyPath;
use crate::contract::session::{Session, VersionedValue};
use crate::engine::register_view::{Freshness, RegisterReader};
use crate::engine::{Engine, LiveSession};
use crate::error::{Error, ErrorKind};
use crate::util::acquire_timeout::AcquireTimeout;
use crate::util::environment::{deadline_after, sleep_until_deadline};

/// The test that a waiter applies each time it reads the register. Closures implement this trait.
#[async_trait]
pub(crate) trait RegisterCheck: Send + 'static {
    /// The result of the wait.
    type Output: Send + 'static;

    /// Returns `Some` to stop waiting.
    fn check(&mut self, stored: Option<&VersionedValue>) -> Option<Self::Output>;

    /// Creates the register if necessary, after `check` has returned `None` for `stored`.
    /// Returns `true` to read again. May be dropped at any await, like a [`Condition`].
    async fn create(
        &mut self,
        _session: &dyn Session,
        _register: &KeyPath,
        _stored: Option<&VersionedValue>,
    ) -> Result<bool, BackendError> {
        Ok(false)
    }
}

impl<T, F> RegisterCheck for F
where
    T: Send + 'static,
    F: FnMut(Option<&VersionedValue>) -> Option<T> + Send + 'static,
{
    type Output = T;

    fn check(&mut self, stored: Option<&VersionedValue>) -> Option<T> {
        self(stored)
    }
}

impl KeyHandle {
    /// Waits until `check` returns `Some` for the register's value.
    ///
    /// # Errors
    /// The same errors as [`KeyHandle::wait_for`].
    pub(crate) async fn wait_for_register<T>(
        &self,
        operation: &'static str,
        register: &KeyPath,
        freshness: Freshness,
        check: impl FnMut(Option<&VersionedValue>) -> Option<T> + Send + 'static,
    ) -> Result<T, Error>
    where
        T: Send + 'static,
    {
        let condition = RegisterCondition::new(register.clone(), check, freshness, Checks::UntilAccepted);
        match self.wait_for(operation, condition).await? {
            Verdict::Accepted(output) => Ok(output),
            // Only `Checks::Single` can produce this verdict.
            Verdict::Rejected => Err(self.error(ErrorKind::Closed, operation, "gave up waiting")),
        }
    }

    /// Waits until `check` returns `Some`. Returns `None` if the register was read, but `check` did
    /// not accept it before the timeout.
    ///
    /// [`AcquireTimeout::Immediate`] checks once.
    ///
    /// # Errors
    /// The same errors as [`KeyHandle::wait_for_register`], and [`ErrorKind::Unavailable`] if no
    /// read succeeds within the timeout.
    pub(crate) async fn wait_for_register_within<C: RegisterCheck>(
        &self,
        operation: &'static str,
        register: &KeyPath,
        timeout: AcquireTimeout,
        check: C,
    ) -> Result<Option<C::Output>, Error> {
        let engine = self.coordinator().engine().clone();
        let register = register.clone();
        let task = async move {
            let (checks, deadline) = match timeout {
                AcquireTimeout::Immediate => (Checks::Single, None),
                AcquireTimeout::After(timeout) => {
                    (Checks::UntilAccepted, deadline_after(Instant::now(), timeout))
                }
                AcquireTimeout::Never => (Checks::UntilAccepted, None),
            };
            let mut condition = RegisterCondition::new(register, check, Freshness::NewRead, checks);

            let outcome = match checks {
                Checks::Single => check_once(&engine, &mut condition).await,
                Checks::UntilAccepted => tokio::select! {
                    outcome = poll_condition(&engine, &mut condition) => outcome,
                    () = sleep_until_deadline(deadline) => Err(RequestError::TimedOut),
                },
            };
            match outcome {
                Ok(Verdict::Accepted(output)) => Ok(Some(output)),
                Ok(Verdict::Rejected) => Ok(None),
                Err(error) if error.is_transient() && condition.was_read => Ok(None),
                Err(error) => Err(error),
            }
        };

        let answer = AbortOnDropHandle::new(self.spawn(task)).await.ok();
        self.map_request_error(operation, answer)
    }
}

/// Checks a condition that never waits, using the same timeout as a read.
async fn check_once<S: Condition>(engine: &Engine, condition: &mut S) -> Result<S::Output, RequestError> {
    let condition = &Mutex::new(condition);
    loop {
        let check = |live: Arc<LiveSession>| async move { condition.lock().await.check_or_wait(&live).await };
        let checked = request(engine, Idempotency::ReadOnly, engine.request_timeout, check).await?;
        if let Some(output) = checked {
            return Ok(output);
        }
    }
}

/// A condition on a register's value.
struct RegisterCondition<C> {
    register: KeyPath,
    check: C,
    freshness: Freshness,
    checks: Checks,
    /// `true` once a read has succeeded.
    was_read: bool,
}

/// The number of values that a condition checks.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Checks {
    /// Only the current value, without waiting.
    Single,
    UntilAccepted,
}

/// The result of a [`RegisterCondition`].
enum Verdict<T> {
    /// The check accepted a value.
    Accepted(T),
    /// A [single check](Checks::Single) rejected the current value.
    Rejected,
}

impl<C> RegisterCondition<C> {
    fn new(register: KeyPath, check: C, freshness: Freshness, checks: Checks) -> Self {
        Self { register, check, freshness, checks, was_read: false }
    }
}

#[async_trait]
impl<C: RegisterCheck> Condition for RegisterCondition<C> {
    type Output = Verdict<C::Output>;

    async fn check_or_wait(&mut self, live: &LiveSession) -> Result<Option<Self::Output>, BackendError> {
        let mut reader = RegisterReader::new(live, &self.register);
        let mut stored = reader.read(&self.freshness).await?;
        self.was_read = true;

        loop {
            if let Some(output) = self.check.check(stored.as_ref()) {
                return Ok(Some(Verdict::Accepted(output)));
            }

            let must_read_again = self.check.create(&*live.session, &self.register, stored.as_ref()).await?;
            if must_read_again {
                return Ok(None);
            }

            if self.checks == Checks::Single {
                return Ok(Some(Verdict::Rejected));
            }
            stored = reader.changed().await?;
        }
    }
}
