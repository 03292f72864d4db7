//! The blocking coordinator.

use std::time::Duration;

use leasehold_core::backend::Capabilities;
use leasehold_core::config::Namespace;
use leasehold_core::observability::StatusReceiver;
use leasehold_core::{CoordinatorBuilder, Error, Timetable};

use super::wait::wait;
use super::{
    Admin, Barrier, CountDownLatch, Counter, DoubleBarrier, Election, Group, Mutex, Once, Register, RwLock,
    Schedule, Semaphore, SingleFlight, twin,
};

twin::handle! {
    /// The blocking version of [`Coordinator`](crate::Coordinator).
    ///
    /// Clones share a session with each other and with the wrapped async coordinator.
    Coordinator
}

/// Connects to the service at `url`; see [`leasehold::connect`](crate::connect).
///
/// # Errors
/// Same as [`leasehold::connect`](crate::connect).
///
/// # Panics
/// Panics in async code; see [the module](crate::blocking#panics).
#[track_caller]
pub fn connect(url: impl AsRef<str>) -> Result<Coordinator, Error> {
    Coordinator::connect(crate::builder(url)?)
}

/// Returns immediately and connects in the background. Acquisitions wait for the connection.
///
/// # Errors
/// Same as [`leasehold::connect_lazy`](crate::connect_lazy).
pub fn connect_lazy(url: impl AsRef<str>) -> Result<Coordinator, Error> {
    crate::connect_lazy(url).map(From::from)
}

impl Coordinator {
    /// Connects with the settings of `builder`.
    ///
    /// # Errors
    /// Same as [`CoordinatorBuilder::connect`].
    ///
    /// # Panics
    /// Panics in async code; see [the module](crate::blocking#panics).
    #[track_caller]
    pub fn connect(builder: CoordinatorBuilder) -> Result<Self, Error> {
        wait(builder.connect()).map(From::from)
    }

    /// Returns a handle to the mutex `name`, without I/O. Locking reports an invalid name.
    pub fn mutex(&self, name: impl AsRef<str>) -> Mutex {
        self.inner.mutex(name).into()
    }

    /// Returns a handle to the read/write lock `name`, without I/O. Locking reports an invalid
    /// name.
    pub fn rw_lock(&self, name: impl AsRef<str>) -> RwLock {
        self.inner.rw_lock(name).into()
    }

    /// Returns a handle to the semaphore `name` with `limit` permits, without I/O. Acquiring
    /// reports an invalid name or limit.
    pub fn semaphore(&self, name: impl AsRef<str>, limit: u32) -> Semaphore {
        self.inner.semaphore(name, limit).into()
    }

    /// Returns a handle to the election `name`, without I/O. The first use reports an invalid name.
    pub fn election(&self, name: impl AsRef<str>) -> Election {
        self.inner.election(name).into()
    }

    /// Returns a handle to the versioned register `name`, without I/O.
    pub fn register(&self, name: impl AsRef<str>) -> Register {
        self.inner.register(name).into()
    }

    /// Returns a handle to the counter `name`, without I/O.
    pub fn counter(&self, name: impl AsRef<str>) -> Counter {
        self.inner.counter(name).into()
    }

    /// Returns a handle to the barrier `name`, without I/O.
    pub fn barrier(&self, name: impl AsRef<str>) -> Barrier {
        self.inner.barrier(name).into()
    }

    /// Returns a handle to the latch `name`, which counts down from `count`. Performs no I/O.
    pub fn latch(&self, name: impl AsRef<str>, count: u32) -> CountDownLatch {
        self.inner.latch(name, count).into()
    }

    /// Returns a handle to the run-once job `name`, without I/O.
    pub fn once(&self, name: impl AsRef<str>) -> Once {
        self.inner.once(name).into()
    }

    /// Returns a handle to the periodic job `name`, without I/O.
    pub fn schedule(&self, name: impl AsRef<str>, timetable: Timetable) -> Schedule {
        self.inner.schedule(name, timetable).into()
    }

    /// Returns a handle to the single flight `name`, without I/O.
    pub fn single_flight(&self, name: impl AsRef<str>) -> SingleFlight {
        self.inner.single_flight(name).into()
    }

    /// Returns a handle to the group `name`, without I/O. The first use reports an invalid name.
    pub fn group(&self, name: impl AsRef<str>) -> Group {
        self.inner.group(name).into()
    }

    /// Returns a handle to the double barrier `name`, without I/O. Entering reports an invalid name
    /// or number of parties.
    pub fn double_barrier(&self, name: impl AsRef<str>, parties: u32) -> DoubleBarrier {
        self.inner.double_barrier(name, parties).into()
    }

    /// Returns a handle to list the namespace's contenders, and to request or force releases.
    pub fn admin(&self) -> Admin {
        self.inner.admin().into()
    }

    /// Returns a builder for a separate session on the same backend, to pass to
    /// [`Coordinator::connect`]. See [`Coordinator::to_builder`](crate::Coordinator::to_builder).
    pub fn to_builder(&self) -> CoordinatorBuilder {
        self.inner.to_builder()
    }

    /// Returns the guarantees of the backend.
    pub fn capabilities(&self) -> Capabilities {
        self.inner.capabilities()
    }

    /// Returns the name of the backend.
    pub fn backend_name(&self) -> &'static str {
        self.inner.backend_name()
    }

    /// Returns the namespace.
    pub fn namespace(&self) -> &Namespace {
        self.inner.namespace()
    }

    /// Returns a receiver of the session status. `borrow` reads the current value.
    pub fn status(&self) -> StatusReceiver {
        self.inner.status()
    }

    /// Shuts down gracefully; see [`Coordinator::shutdown`](crate::Coordinator::shutdown).
    ///
    /// # Errors
    /// [`Unavailable`](crate::ErrorKind::Unavailable) if acquisitions remain after `grace`.
    ///
    /// # Panics
    /// Panics in async code; see [the module](crate::blocking#panics).
    #[track_caller]
    pub fn shutdown(&self, grace: Duration) -> Result<(), Error> {
        wait(self.inner.shutdown(grace))
    }
}
