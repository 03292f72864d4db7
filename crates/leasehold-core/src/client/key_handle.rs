//! The handle through which a recipe reaches its queue or register.
//!
//! More methods are defined in [`requests`](super::requests) and [`register`](super::register).

use std::fmt;
use std::sync::Arc;

use tokio::time::Instant;

use crate::client::coordinator::Coordinator;
use crate::client::held_guard::HeldGuard;
use crate::client::update_turns::{Activity, ActivityGuard, UpdateTurn};
use crate::contract::key_path::{KeyKind, KeyPath, NameError};
use crate::contract::loss::LossReason;
use crate::engine::acquisition::{self, AcquireOptions, AcquireRequest};
use crate::error::{Error, ErrorKind};

/// A name and its kind, bound to a coordinator. Creating a handle doesn't contact the service, and
/// an invalid name is only reported by the first operation.
#[derive(Clone)]
pub(crate) struct KeyHandle {
    coordinator: Coordinator,
    name: Arc<str>,
    path: Result<KeyPath, NameError>,
    /// Set if this handle sends requests on behalf of an [`UpdateTurn`].
    activity: Option<Activity>,
}

impl KeyHandle {
    pub(crate) fn new(coordinator: Coordinator, kind: KeyKind, name: &str) -> Self {
        let path = KeyPath::new(coordinator.namespace(), kind, name);
        Self { coordinator, name: name.into(), path, activity: None }
    }

    /// Creates a handle for a validated path.
    pub(crate) fn at_path(coordinator: Coordinator, name: Arc<str>, path: KeyPath) -> Self {
        Self { coordinator, name, path: Ok(path), activity: None }
    }

    pub(crate) fn coordinator(&self) -> &Coordinator {
        &self.coordinator
    }

    /// Waits for a turn to update the register at `path`. Also returns a handle whose requests keep
    /// that turn active.
    pub(super) async fn take_turn(&self, path: &KeyPath, deadline: Option<Instant>) -> (UpdateTurn, Self) {
        let driver = &self.coordinator.engine().driver;
        let turn = self.coordinator.update_turns().take(driver, path, deadline).await;
        let key = Self { activity: Some(turn.activity.clone()), ..self.clone() };
        (turn, key)
    }

    /// Keeps the handle's turn, if any, until the result is dropped.
    pub(super) fn keep_turn(&self) -> Option<ActivityGuard> {
        self.activity.as_ref().map(Activity::begin)
    }

    /// Returns the unescaped name.
    pub(crate) fn name(&self) -> &Arc<str> {
        &self.name
    }

    /// Returns the path of the name.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidName`]
    pub(crate) fn path(&self, operation: &'static str) -> Result<KeyPath, Error> {
        self.path.clone().map_err(|error| self.error(ErrorKind::InvalidName, operation, &error.to_string()))
    }

    /// Builds the request for the engine. It is boxed, because it is moved many times on its way to
    /// the task.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidName`], or [`ErrorKind::InvalidArgument`] for invalid hold limits.
    pub(crate) fn request(&self, options: AcquireOptions) -> Result<Box<AcquireRequest>, Error> {
        let path = self.path(options.operation)?;
        if let Some(reason) = options.limits.invalid_reason() {
            return Err(self.error(ErrorKind::InvalidArgument, options.operation, reason));
        }

        let may_outlive_guard = !options.limits.min.is_zero() || options.stop_policy.is_some();
        let _keep_alive = if may_outlive_guard { Some(self.coordinator.keep_alive()) } else { None };
        Ok(Box::new(AcquireRequest { name: self.name.clone(), path, options, _keep_alive }))
    }

    /// Acquires the lock on behalf of the application.
    ///
    /// # Errors
    /// Returns [`ErrorKind::Busy`] if the lock stayed busy until the timeout, or any error from the
    /// engine.
    pub(crate) fn acquire(&self, options: AcquireOptions) -> impl Future<Output = Result<HeldGuard, Error>> {
        let operation = options.operation;
        let acquired = self.acquire_internal(options);

        async move {
            let Some(guard) = acquired.await? else { return Err(self.busy_error(operation)) };
            guard.mark_delivered();
            Ok(guard)
        }
    }

    /// Acquires the lock as one step of a larger acquisition, to be
    /// [delivered](HeldGuard::mark_delivered) later. Returns `None` if the lock stayed busy until
    /// the timeout.
    ///
    /// Nothing happens until the future is polled. The request is only built first so that the
    /// options, which are large, aren't copied into the future.
    pub(crate) fn acquire_internal(
        &self,
        options: AcquireOptions,
    ) -> impl Future<Output = Result<Option<HeldGuard>, Error>> {
        let request = self.request(options);

        async move {
            let grant = acquisition::spawn(self.coordinator.engine(), request?).await?;
            Ok(grant.map(|grant| HeldGuard::new(grant, self.coordinator.clone())))
        }
    }

    pub(crate) fn error(&self, kind: ErrorKind, operation: &'static str, detail: &str) -> Error {
        self.add_context(Error::new(kind, operation, detail))
    }

    pub(crate) fn busy_error(&self, operation: &'static str) -> Error {
        self.add_context(Error::busy(operation))
    }

    /// Returns the error for a coordinator shutdown or a stopped driver.
    pub(crate) fn closed_error(&self, operation: &'static str) -> Error {
        if self.coordinator.engine().draining.is_cancelled() {
            self.error(ErrorKind::Closed, operation, "the coordinator is shut down")
        } else {
            self.error(ErrorKind::DriverGone, operation, &LossReason::DriverGone.to_string())
        }
    }

    /// Adds the name and the backend to an error.
    pub(crate) fn add_context(&self, error: Error) -> Error {
        error.with_name(self.name.clone()).with_backend(self.coordinator.backend_name())
    }
}

impl fmt::Debug for KeyHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.name)
    }
}
