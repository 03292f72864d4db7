//! The blocking double barrier.

use std::future::ready;
use std::ops::Deref;

use leasehold_core::{Error, Held};

use super::macros;
use super::wait::wait;

macros::handle! {
    /// The blocking version of [`DoubleBarrier`](crate::barrier::DoubleBarrier).
    ///
    /// ```
    /// use leasehold::blocking;
    ///
    /// # fn main() -> Result<(), leasehold::Error> {
    /// let barrier = blocking::connect("memory://")?.double_barrier("step", 3);
    /// let party = || {
    ///     let inside = barrier.enter()?;
    ///     // All three are here.
    ///     inside.leave()?;
    ///     // All three are done.
    ///     Ok(())
    /// };
    /// std::thread::scope(|scope| {
    ///     let others = [scope.spawn(party), scope.spawn(party)];
    ///     party()?;
    ///     others.into_iter().try_for_each(|other| other.join().expect("no panic"))
    /// })
    /// # }
    /// ```
    #[doc(alias = "DistributedDoubleBarrier")]
    DoubleBarrier of leasehold_core::barrier::DoubleBarrier
}

impl DoubleBarrier {
    /// Returns the name.
    pub fn name(&self) -> &str {
        self.inner.name()
    }

    /// Returns the number of parties.
    pub fn parties(&self) -> u32 {
        self.inner.parties()
    }

    macros::method! {
        /// Enters the barrier and waits until all parties have arrived.
        enter() -> DoubleBarrierGuard
    }

    macros::method! {
        /// Deletes the latest round; see
        /// [`DoubleBarrier::delete`](crate::barrier::DoubleBarrier::delete).
        delete() => bool
    }
}

/// The blocking version of [`DoubleBarrierGuard`](crate::barrier::DoubleBarrierGuard).
///
/// If you drop the guard without calling [`leave`](DoubleBarrierGuard::leave), the round fails for
/// all parties. Dropping the guard never blocks or panics.
#[derive(Debug)]
#[must_use = "dropping the guard breaks the round; keep it in a named variable, as `let _ =` drops it too"]
pub struct DoubleBarrierGuard {
    inner: leasehold_core::barrier::DoubleBarrierGuard,
}

impl DoubleBarrierGuard {
    /// Returns the round number; see
    /// [`DoubleBarrierGuard::round`](crate::barrier::DoubleBarrierGuard::round).
    pub fn round(&self) -> u64 {
        self.inner.round()
    }

    /// Returns a cloneable handle that worker threads can use to check that this party still has
    /// its place in the barrier.
    pub fn held(&self) -> Held {
        self.inner.held()
    }

    /// Runs `work`, then [leaves](DoubleBarrierGuard::leave) the barrier.
    ///
    /// `work` keeps running even if this party loses its place in the barrier.
    ///
    /// # Errors
    /// Same as the async method.
    ///
    /// # Panics
    /// Panics if called from async code; see the [module docs](crate::blocking#panics). The panic
    /// causes the round to fail for all parties.
    #[track_caller]
    pub fn with<T>(self, work: impl FnOnce(Held) -> T) -> Result<T, Error> {
        wait(self.inner.with(|held| ready(work(held))))
    }

    /// Leaves the barrier and waits for all the other parties to leave.
    ///
    /// # Errors
    /// Same as the async method.
    ///
    /// # Panics
    /// Panics if called from async code; see the [module docs](crate::blocking#panics). The panic
    /// causes the round to fail for all parties.
    #[track_caller]
    pub fn leave(self) -> Result<(), Error> {
        wait(self.inner.leave())
    }

    /// Converts to the async type.
    pub fn into_async(self) -> leasehold_core::barrier::DoubleBarrierGuard {
        self.inner
    }
}

impl From<leasehold_core::barrier::DoubleBarrierGuard> for DoubleBarrierGuard {
    fn from(inner: leasehold_core::barrier::DoubleBarrierGuard) -> Self {
        Self { inner }
    }
}

impl Deref for DoubleBarrierGuard {
    type Target = Held;

    fn deref(&self) -> &Held {
        &self.inner
    }
}
