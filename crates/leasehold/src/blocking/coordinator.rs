//! The blocking coordinator.

use std::time::Duration;

use leasehold_core::backend::Capabilities;
use leasehold_core::config::Namespace;
use leasehold_core::observability::StatusReceiver;
use leasehold_core::{CoordinatorBuilder, Error, Timetable};

use super::wait::wait;
use super::{
    Admin, Barrier, CountDownLatch, Counter, DoubleBarrier, Election, Group, Mutex, Once, Register,
    Registers, RwLock, Schedule, Semaphore, SingleFlight, macros,
};

macros::handle! {
    /// The blocking version of [`Coordinator`](crate::Coordinator).
    ///
    /// Clones share a session with each other and with the wrapped async coordinator.
    ///
    /// Methods that return a recipe handle, such as [`mutex`](Self::mutex), don't contact the
    /// service.
    #[doc(alias = "CuratorFramework")]
    Coordinator
}

/// Connects to the service at `url`; see [`leasehold::connect`](crate::connect).
///
/// # Errors
/// Same as [`leasehold::connect`](crate::connect).
///
/// # Panics
/// Panics if called from async code; see the [module docs](crate::blocking#panics).
#[track_caller]
pub fn connect(url: impl AsRef<str>) -> Result<Coordinator, Error> {
    Coordinator::connect(crate::builder(url)?)
}

/// Returns a coordinator immediately and connects in the background.
///
/// If you try to acquire a lock before the coordinator has connected, that call waits for the
/// connection.
///
/// # Errors
/// Same as [`leasehold::connect_lazy`](crate::connect_lazy).
pub fn connect_lazy(url: impl AsRef<str>) -> Result<Coordinator, Error> {
    crate::connect_lazy(url).map(From::from)
}

impl Coordinator {
    /// Connects using the settings in `builder`.
    ///
    /// # Errors
    /// Same as [`CoordinatorBuilder::connect`].
    ///
    /// # Panics
    /// Panics if called from async code; see the [module docs](crate::blocking#panics).
    #[track_caller]
    pub fn connect(builder: CoordinatorBuilder) -> Result<Self, Error> {
        wait(builder.connect()).map(From::from)
    }

    /// Returns a handle to the mutex called `name`.
    ///
    /// If the name is invalid, you get an error when you try to lock the mutex.
    pub fn mutex(&self, name: impl AsRef<str>) -> Mutex {
        self.inner.mutex(name).into()
    }

    /// Returns a handle to the read/write lock called `name`.
    ///
    /// If the name is invalid, you get an error when you try to acquire the lock.
    pub fn rw_lock(&self, name: impl AsRef<str>) -> RwLock {
        self.inner.rw_lock(name).into()
    }

    /// Returns a handle to the semaphore called `name`, which has `limit` permits.
    ///
    /// If the name or limit is invalid, you get an error when you try to acquire a permit.
    pub fn semaphore(&self, name: impl AsRef<str>, limit: u32) -> Semaphore {
        self.inner.semaphore(name, limit).into()
    }

    /// Returns a handle to the election called `name`.
    ///
    /// If the name is invalid, you get an error when you first use the handle.
    pub fn election(&self, name: impl AsRef<str>) -> Election {
        self.inner.election(name).into()
    }

    /// Returns a handle to the versioned register called `name`.
    pub fn register(&self, name: impl AsRef<str>) -> Register {
        self.inner.register(name).into()
    }

    /// Returns a handle to the registers and counters whose names start with `prefix`.
    pub fn registers(&self, prefix: impl AsRef<str>) -> Registers {
        self.inner.registers(prefix).into()
    }

    /// Returns a handle to the counter called `name`.
    pub fn counter(&self, name: impl AsRef<str>) -> Counter {
        self.inner.counter(name).into()
    }

    /// Returns a handle to the barrier called `name`.
    pub fn barrier(&self, name: impl AsRef<str>) -> Barrier {
        self.inner.barrier(name).into()
    }

    /// Returns a handle to the latch called `name`, which counts down from `count`.
    pub fn latch(&self, name: impl AsRef<str>, count: u32) -> CountDownLatch {
        self.inner.latch(name, count).into()
    }

    /// Returns a handle to the run-once job called `name`.
    pub fn once(&self, name: impl AsRef<str>) -> Once {
        self.inner.once(name).into()
    }

    /// Returns a handle to the periodic job called `name`.
    pub fn schedule(&self, name: impl AsRef<str>, timetable: Timetable) -> Schedule {
        self.inner.schedule(name, timetable).into()
    }

    /// Returns a single-flight handle for the cache key `name`.
    pub fn single_flight(&self, name: impl AsRef<str>) -> SingleFlight {
        self.inner.single_flight(name).into()
    }

    /// Returns a handle to the group called `name`.
    ///
    /// If the name is invalid, you get an error when you first use the handle.
    pub fn group(&self, name: impl AsRef<str>) -> Group {
        self.inner.group(name).into()
    }

    /// Returns a handle to the double barrier called `name`.
    ///
    /// If the name or number of parties is invalid, you get an error when you try to enter.
    pub fn double_barrier(&self, name: impl AsRef<str>, parties: u32) -> DoubleBarrier {
        self.inner.double_barrier(name, parties).into()
    }

    /// Returns an admin handle for the namespace. Use it to list holders and waiters, ask a holder
    /// to release its lock, or force a release.
    pub fn admin(&self) -> Admin {
        self.inner.admin().into()
    }

    /// Returns a builder for a separate session on the same backend. To open that session, pass the
    /// builder to [`Coordinator::connect`]. See
    /// [`Coordinator::to_builder`](crate::Coordinator::to_builder).
    pub fn to_builder(&self) -> CoordinatorBuilder {
        self.inner.to_builder()
    }

    /// Returns the guarantees that the backend provides.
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

    /// Returns a receiver that tracks the session status.
    ///
    /// Call `borrow` on it to read the current value.
    pub fn status(&self) -> StatusReceiver {
        self.inner.status()
    }

    /// Shuts down gracefully; see [`Coordinator::shutdown`](crate::Coordinator::shutdown).
    ///
    /// # Errors
    /// Returns [`Unavailable`](crate::ErrorKind::Unavailable) if there are still held locks,
    /// unconfirmed releases or pending requests when `grace` elapses.
    ///
    /// # Panics
    /// Panics if called from async code; see the [module docs](crate::blocking#panics).
    #[track_caller]
    pub fn shutdown(&self, grace: Duration) -> Result<(), Error> {
        wait(self.inner.shutdown(grace))
    }
}
