//! The runtimes of a coordinator's tasks, and the library's own two threads.
//!
//! # Implementation
//!
//! 1. **The driver runs all code of the backends and their clients.** So a bug there, or a blocked
//!    log, can stop the driver, and with it the renewals.
//! 2. **The timer thread tells the holders**, whatever the driver does. It serves the [end of a
//!    session](super::session_end), the early warnings, the tokens of composite holds, and the
//!    [limit of a shutdown](super::shutdown). It renews nothing, and restarts no driver.
//! 3. **The timer thread runs no code of a backend or of the application**, except for wakers. Its
//!    tasks own no [`Engine`](super::Engine), because the last owner drops the backend. They have
//!    no poll hook, and their reports are always queued.
//! 4. **An acquisition or a release starts no task there**, so neither wakes the thread.
//! 5. **A test's clock keeps these tasks on the driver**, so that paused time stays deterministic.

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

/// Returns the runtime of the library's driver thread.
///
/// Backends use it for work outside a session that must continue while the application's runtime is
/// blocked.
///
/// # Errors
/// [`ErrorKind::DriverGone`] if the thread cannot be started.
pub fn driver_runtime() -> Result<Handle, Error> {
    DRIVER_THREAD.runtime()
}

/// Returns the runtime of the library's timer thread, which has no I/O.
///
/// A lock without a session [enforces its deadline](crate::backend::LivenessCell::enforce_deadline)
/// there. All holders of the process depend on this thread. So its tasks must never block, and must
/// not call or drop a client or a value of the application.
///
/// # Errors
/// [`ErrorKind::DriverGone`] if the thread cannot be started.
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

/// A thread with a runtime. It starts on first use, and ends with the process.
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
