//! Blocking cache updates.

use std::future::ready;
use std::time::Duration;

use leasehold_core::{Error, Held};

use super::macros;
use super::wait::wait;

macros::handle! {
    /// The blocking version of [`SingleFlight`](crate::SingleFlight).
    SingleFlight
}

impl SingleFlight {
    /// Returns the name.
    pub fn name(&self) -> &str {
        self.inner.name()
    }

    /// Returns the cached value. On a cache miss, this either loads the value or waits for another
    /// caller to load it; see [`SingleFlight::get_or_load`](crate::SingleFlight::get_or_load).
    ///
    /// If the lock is lost, `load` is not interrupted, and you don't get an error until `load`
    /// returns.
    ///
    /// # Errors
    /// Same as the async method.
    ///
    /// # Panics
    /// Panics if called from async code; see the [module docs](crate::blocking#panics).
    #[track_caller]
    pub fn get_or_load<T, E>(
        &self,
        mut lookup: impl FnMut() -> Result<Option<T>, E>,
        load: impl FnOnce(Held) -> Result<T, E>,
    ) -> Result<Result<T, E>, Error> {
        wait(self.inner.get_or_load_in_place(None, || ready(lookup()), |held| ready(load(held))))
    }

    /// Works like [`SingleFlight::get_or_load`], but fails with `Busy` if a different caller is
    /// still loading after `timeout`.
    ///
    /// To fall back on a stale value, use a short but nonzero timeout. With a zero timeout, the
    /// call still waits for the service to say whether the lock is free. During an outage, each
    /// cache miss can therefore block for the whole request timeout.
    ///
    /// To turn `Busy` into `None`, use `.optional()?.transpose()?`. On its own, `.optional()?;`
    /// silently discards an error from `lookup` or `load`.
    ///
    /// # Errors
    /// Same as the async method.
    ///
    /// # Panics
    /// Panics if called from async code; see the [module docs](crate::blocking#panics).
    #[track_caller]
    pub fn try_get_or_load_for<T, E>(
        &self,
        timeout: Duration,
        mut lookup: impl FnMut() -> Result<Option<T>, E>,
        load: impl FnOnce(Held) -> Result<T, E>,
    ) -> Result<Result<T, E>, Error> {
        wait(self.inner.get_or_load_in_place(Some(timeout), || ready(lookup()), |held| ready(load(held))))
    }
}
