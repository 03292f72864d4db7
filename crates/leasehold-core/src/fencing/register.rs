//! A value protected by a fence.
//!
//! # Implementation
//!
//! 1. A single mutex protects both the value and the fence. Because it is held across the check and
//!    the access, accesses take effect in the order they were checked, and the marks only rise.
//! 2. Nothing is awaited under the mutex.
//! 3. A panic in the caller's closure leaves the mutex usable. The mark is already raised, which is
//!    safe.

use std::fmt;

use crate::contract::fencing_token::FencingToken;
use crate::fencing::{Fence, StaleToken};
use crate::util::sync::Mutex;

/// An in-memory value that requires a fencing token for every access.
///
/// If your application serves data to clients, this type lets it turn away any client that has lost
/// its lock. Each access is checked against a [`Fence`] and applied in one atomic step. Once the
/// register has accepted one holder's token, it rejects conflicting accesses by earlier holders.
/// This is true even across threads. A rejected access has no effect.
///
/// There are a few limits to keep in mind:
///
/// - Nothing is persisted. After a restart the fence is empty, and the register accepts a stale
///   token until it sees a newer one. If you persist the data, persist the [`Fence`] too.
/// - Deleting the register or its stored fence erases the record of which tokens it has seen. A
///   register that you create in its place will accept a stale token. To remove only the data,
///   write an empty value.
/// - As with any fence, a stale holder is accepted until the new holder [first accesses the
///   register](crate::fencing#from-first-touch).
/// - A read followed by a write is not atomic. Only the distributed lock keeps other clients from
///   changing the value in between.
///
/// ```
/// # extern crate leasehold_core as leasehold;
/// use leasehold::FencingToken;
/// use leasehold::fencing::FencedRegister;
///
/// let [old, new] = [1, 2].map(|order| FencingToken::new(0, order, 0));
/// let balance = FencedRegister::new(10);
/// assert_eq!(balance.read(old), Ok(10));
/// assert_eq!(balance.read(new), Ok(10)); // the new holder's first touch
/// let stale = balance.write(old, 11).unwrap_err();
/// assert_eq!((stale.token, stale.highest), (old, new));
/// assert_eq!(balance.update(new, |balance| *balance += 5), Ok(()));
/// assert_eq!(balance.read(new), Ok(15));
/// ```
#[derive(Default)]
pub struct FencedRegister<T> {
    inner: Mutex<FencedValue<T>>,
}

#[derive(Default)]
struct FencedValue<T> {
    fence: Fence,
    value: T,
}

impl<T> FencedRegister<T> {
    /// Creates a register with an empty fence.
    pub const fn new(value: T) -> Self {
        Self { inner: Mutex::new(FencedValue { fence: Fence::new(), value }) }
    }

    /// Returns a copy of the value. Use this method if `token` comes from an exclusive holder.
    ///
    /// # Errors
    /// Returns [`StaleToken`] if a later holder has accessed the register.
    pub fn read(&self, token: FencingToken) -> Result<T, StaleToken>
    where
        T: Clone,
    {
        self.update(token, |value| value.clone())
    }

    /// Returns a copy of the value. Use this method if `token` comes from a shared holder.
    ///
    /// # Errors
    /// Returns [`StaleToken`] if a later exclusive holder has accessed the register.
    pub fn read_shared(&self, token: FencingToken) -> Result<T, StaleToken>
    where
        T: Clone,
    {
        let mut inner = self.inner.lock();
        inner.fence.check_shared(token)?;
        Ok(inner.value.clone())
    }

    /// Replaces the value on behalf of an exclusive holder.
    ///
    /// # Errors
    /// Returns [`StaleToken`] and leaves the value unchanged if a later holder has accessed the
    /// register.
    pub fn write(&self, token: FencingToken, value: T) -> Result<(), StaleToken> {
        self.update(token, |old| *old = value)
    }

    /// Modifies the value in place on behalf of an exclusive holder, returning the result of
    /// `change`.
    ///
    /// While `change` runs, any other thread that accesses the register is blocked. Keep the
    /// closure short, and never use the register from inside it. If `change` panics, any
    /// modifications it has already made are kept.
    ///
    /// # Errors
    /// Returns [`StaleToken`] without calling `change` if a later holder has accessed the register.
    pub fn update<R>(&self, token: FencingToken, change: impl FnOnce(&mut T) -> R) -> Result<R, StaleToken> {
        let mut inner = self.inner.lock();
        inner.fence.check_exclusive(token)?;
        Ok(change(&mut inner.value))
    }

    /// Moves the fence to a new lock.
    ///
    /// You must hold both the old lock and the new one exclusively. See [`Fence::hand_over`] for
    /// details.
    ///
    /// # Errors
    /// Returns [`StaleToken`] and leaves the fence unchanged if either token is stale.
    pub fn hand_over(&self, from: FencingToken, to: FencingToken) -> Result<(), StaleToken> {
        self.inner.lock().fence.hand_over(from, to)
    }

    /// Returns the current fence.
    pub fn fence(&self) -> Fence {
        self.inner.lock().fence
    }

    /// Consumes the register and returns its value, without requiring a token.
    pub fn into_inner(self) -> T {
        self.inner.into_inner().value
    }
}

/// Shows only the fence, because the value may be large or secret.
impl<T> fmt::Debug for FencedRegister<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FencedRegister").field("fence", &self.fence()).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind};
    use std::sync::Barrier;
    use std::thread;

    use super::*;

    fn token(order: u64) -> FencingToken {
        FencingToken::new(0, order, 0)
    }

    #[test]
    fn concurrent_updates_apply_in_token_order_or_not_at_all() {
        const HOLDERS: u64 = 8;
        const ROUNDS: usize = 2000;

        // Records which holder made each accepted update, in order.
        let register = FencedRegister::new(Vec::new());
        let start = Barrier::new(HOLDERS as usize);

        let accepted: Vec<usize> = thread::scope(|scope| {
            let holders: Vec<_> = (0..HOLDERS)
                .map(|holder| {
                    let register = &register;
                    let start = &start;
                    scope.spawn(move || {
                        start.wait();
                        let add = |_: &usize| register.update(token(holder), |by| by.push(holder)).is_ok();
                        (0..ROUNDS).filter(add).count()
                    })
                })
                .collect();
            holders.into_iter().map(|holder| holder.join().unwrap()).collect()
        });

        assert_eq!(register.fence().exclusive(), token(HOLDERS - 1));
        let by = register.into_inner();
        assert!(by.is_sorted());
        for (holder, accepted) in (0..).zip(&accepted) {
            assert_eq!(by.iter().filter(|by| **by == holder).count(), *accepted, "holder {holder}");
        }
        assert_eq!(accepted.last(), Some(&ROUNDS), "the highest token is never rejected");
    }

    #[test]
    fn readers_exclude_earlier_writers_but_not_earlier_readers() {
        let register = FencedRegister::new("old");
        assert_eq!(register.read_shared(token(6)), Ok("old"));
        assert_eq!(register.read_shared(token(5)), Ok("old"));

        let rejected = Err(StaleToken { token: token(4), highest: token(6) });
        assert_eq!(register.write(token(4), "late"), rejected);
        assert_eq!(register.read(token(4)), Err(StaleToken { token: token(4), highest: token(6) }));
        assert_eq!(register.update(token(4), |_| unreachable!("it was rejected")), rejected);

        assert_eq!(register.write(token(7), "new"), Ok(()));
        assert_eq!(register.read_shared(token(6)), Err(StaleToken { token: token(6), highest: token(7) }));
        assert_eq!(register.read(token(7)), Ok("new"));
    }

    #[test]
    fn hand_over_requires_current_tokens_for_both_locks() {
        let other = |order| FencingToken::new(1, order, 0);
        let register = FencedRegister::new("value");
        assert_eq!(register.read(token(6)), Ok("value"));

        let stale = register.hand_over(token(5), other(2));
        assert_eq!(stale, Err(StaleToken { token: token(5), highest: token(6) }), "the holder is stale");
        assert_eq!(
            register.hand_over(token(7), token(3)),
            Err(StaleToken { token: token(3), highest: token(6) })
        );
        assert_eq!(register.fence().exclusive(), token(6), "nothing was changed");

        assert_eq!(register.hand_over(token(7), other(3)), Ok(()));
        assert!(register.read(token(8)).is_err(), "tokens of the old lock are rejected");
        assert!(register.read(other(2)).is_err(), "an earlier holder of both locks is rejected");
        assert_eq!(register.read(other(4)), Ok("value"));
    }

    #[test]
    fn panicking_update_raises_the_fence_and_leaves_the_register_usable() {
        let register = FencedRegister::new(1);
        let change = |value: &mut i32| {
            *value = 2;
            panic!("on purpose");
        };

        let panicked = catch_unwind(AssertUnwindSafe(|| register.update(token(2), change)));
        assert!(panicked.is_err());

        assert_eq!(register.read(token(1)), Err(StaleToken { token: token(1), highest: token(2) }));
        assert_eq!(register.read(token(2)), Ok(2));
        assert!(!format!("{register:?}").contains("value"));
    }
}
