//! The runtimes that a coordinator's tasks run on, and leasehold's own two threads.
//!
//! # Implementation
//!
//! 1. **All backend and client code runs on the driver.** A bug in that code, or a blocked logger,
//!    can stall the driver and therefore the renewals.
//! 2. **The timer thread notifies the holders**, whatever the driver is doing. It handles [session
//!    expiry](super::session_end), early warnings, the tokens of composite holds and the [shutdown
//!    time limit](super::shutdown). It never renews a session or restarts the driver.
//! 3. **The timer thread never runs backend or application code**, except for wakers. Its tasks
//!    don't own an [`Engine`](super::Engine), because the last owner drops the backend. They have
//!    no poll hook, and their reports are always queued.
//! 4. **Acquiring or releasing a lock doesn't spawn a task there**, so neither wakes the thread.
//! 5. **With a test clock, these tasks stay on the driver** to keep paused time deterministic.

use std::io;
use std::sync::mpsc;
use std::thread;

use futures_util::future::FutureExt;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::error::{Error, ErrorKind};
use crate::observability::mark_library_thread;
use crate::util::environment::Clock;
use crate::util::poll_hook::PollHook;
use crate::util::sync::Mutex;

static DRIVER_THREAD: LibraryThread = LibraryThread::new("leasehold-driver", Builder::enable_all);
static TIMER_THREAD: LibraryThread = LibraryThread::new("leasehold-timer", Builder::enable_time);

/// Returns a handle to the runtime on leasehold's driver thread.
///
/// Backends use it for tasks that don't belong to a session but must keep running while the
/// application's runtime is blocked.
///
/// # Errors
/// Returns [`ErrorKind::DriverGone`] if the thread can't be started.
pub fn driver_runtime() -> Result<Handle, Error> {
    DRIVER_THREAD.runtime()
}

/// Returns a handle to the runtime on leasehold's timer thread. This runtime doesn't support I/O.
///
/// Locks that have no session use this runtime to [enforce their
/// deadline](crate::backend::LivenessCell::enforce_deadline). Because every holder in the process
/// depends on this thread, tasks that you spawn on it must never block. They must not use or drop
/// service clients or application-owned values either.
///
/// # Errors
/// Returns [`ErrorKind::DriverGone`] if the thread can't be started.
pub fn timer_runtime() -> Result<Handle, Error> {
    TIMER_THREAD.runtime()
}

/// A runtime for a coordinator's background tasks.
#[derive(Debug, Clone)]
pub(crate) struct Driver {
    handle: Handle,
    poll_hook: Option<PollHook>,
}

impl Driver {
    pub(crate) fn on_runtime(handle: Handle) -> Self {
        Self { handle, poll_hook: None }
    }

    pub(crate) fn with_poll_hook(self, poll_hook: PollHook) -> Self {
        Self { poll_hook: Some(poll_hook), ..self }
    }

    /// Returns the runtime for the tasks that must not wait for this driver.
    pub(crate) fn timer(&self, clock: &Clock) -> Result<Self, Error> {
        if !clock.has_system_deadlines() {
            return Ok(self.clone());
        }
        timer_runtime().map(Self::on_runtime)
    }

    /// Starts a task.
    ///
    /// The task is boxed, because tokio's task code is compiled once per future type, in every
    /// program that uses this crate.
    pub(crate) fn spawn<F>(&self, task: F) -> JoinHandle<F::Output>
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        let task = task.boxed();
        match &self.poll_hook {
            Some(poll_hook) => self.handle.spawn(poll_hook.clone().wrap(task)),
            None => self.handle.spawn(task),
        }
    }

    /// Returns the time on this runtime's clock, which can differ from the caller's in a test.
    pub(crate) fn now(&self) -> Instant {
        let _context = self.handle.enter();
        Instant::now()
    }

    pub(crate) fn poll_hook(&self) -> Option<&PollHook> {
        self.poll_hook.as_ref()
    }

    pub(crate) fn handle(&self) -> &Handle {
        &self.handle
    }
}

/// A thread with a runtime, which starts on first use and runs until the process exits.
pub(crate) struct LibraryThread {
    name: &'static str,
    enable: fn(&mut Builder) -> &mut Builder,
    started: Mutex<Option<Handle>>,
}

impl LibraryThread {
    pub(crate) const fn new(name: &'static str, enable: fn(&mut Builder) -> &mut Builder) -> Self {
        Self { name, enable, started: Mutex::new(None) }
    }

    pub(crate) fn runtime(&self) -> Result<Handle, Error> {
        let mut started = self.started.lock();
        if let Some(handle) = &*started {
            return Ok(handle.clone());
        }

        let handle = self.start().map_err(|error| {
            let detail = format!("the {} thread could not be started: {error}", self.name);
            Error::new(ErrorKind::DriverGone, "connect", detail)
        })?;
        *started = Some(handle.clone());
        Ok(handle)
    }

    fn start(&self) -> io::Result<Handle> {
        // A failed spawn drops the closure, and dropping a runtime in an async context would panic.
        let (sender, receiver) = mpsc::channel::<Runtime>();
        thread::Builder::new().name(self.name.into()).spawn(move || {
            mark_library_thread();
            if let Ok(runtime) = receiver.recv() {
                runtime.block_on(std::future::pending::<()>());
            }
        })?;

        let runtime = (self.enable)(&mut Builder::new_current_thread()).build()?;
        let handle = runtime.handle().clone();
        let _ = sender.send(runtime);
        Ok(handle)
    }
}
