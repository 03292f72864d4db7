//! The interface shared by all holds, and the loop that runs work under one.

use std::fmt;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::Poll;
use std::time::Duration;

use futures_util::FutureExt;
use tokio::task::coop::consume_budget;
use tokio_util::sync::CancellationToken;

use crate::contract::loss::Loss;
use crate::error::Error;

/// The future of a trait method that runs work. With `impl Future`, a generic caller could not be
/// spawned if its work borrows: rustc reports "one type is more general than the other".
pub(crate) type WorkFuture<'a, T> = Pin<Box<dyn Future<Output = Result<T, Error>> + Send + 'a>>;

/// A handle for observing any kind of lock that you have acquired.
///
/// Every [`Guard`](crate::Guard) dereferences to a `Hold`. Call [`Hold::check_stop`] between the
/// steps of your task, and wrap anything it waits for in [`Hold::unless_stopped`]. Both return an
/// error once the lock is lost or the task is asked to stop.
///
/// This trait doesn't provide a fencing token, because not every lock has one. If you need the
/// token, take a [`Held`](crate::Held) instead.
///
/// ```
/// # extern crate leasehold_core as leasehold;
/// use leasehold::{Error, Hold};
///
/// fn import(held: &impl Hold, rows: &[&str]) -> Result<(), Error> {
///     for row in rows {
///         held.check_stop()?;
///         println!("importing {row}");
///     }
///     Ok(())
/// }
/// ```
pub trait Hold: Clone + fmt::Debug + Send + Sync + 'static {
    /// Returns `true` if the lock is still held, according to the local deadline. See
    /// [`Held::is_held`](crate::Held::is_held) for the limits of this check.
    #[must_use]
    fn is_held(&self) -> bool;

    /// Checks that the lock is still held, like [`Hold::is_held`].
    ///
    /// **This check still passes after a stop request**, so only use it while wrapping up, for
    /// example before writing a final checkpoint. In a loop, use [`Hold::check_stop`] instead.
    /// Otherwise, the loop won't notice stop requests, and every handoff to the next holder will be
    /// delayed by the grace period plus one TTL.
    ///
    /// # Errors
    /// Returns [`Lost`](crate::ErrorKind::Lost), along with the [cause](Error::loss), if the lock
    /// is no longer held.
    fn check_ignoring_stop(&self) -> Result<(), Error>;

    /// Waits until the lock is no longer held, then returns the cause. See
    /// [`Held::lost`](crate::Held::lost).
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    fn lost(&self) -> impl Future<Output = Loss> + Send + 'static + use<Self>;

    /// Waits until the lock is due to expire within `margin` or is no longer held. See
    /// [`Held::expiring`](crate::Held::expiring).
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    fn expiring(&self, margin: Duration) -> impl Future<Output = ()> + Send + 'static + use<Self>;

    /// Returns a token that is cancelled when your task should stop. See
    /// [`Held::cancellation_token`](crate::Held::cancellation_token).
    fn cancellation_token(&self) -> CancellationToken;

    /// Returns an error if your task should stop. See
    /// [`Held::check_stop`](crate::Held::check_stop).
    ///
    /// # Errors
    /// Returns [`Stopped`](crate::ErrorKind::Stopped) if the lock is no longer held or the
    /// [token](Hold::cancellation_token) has been cancelled.
    fn check_stop(&self) -> Result<(), Error> {
        self.check_ignoring_stop().map_err(Error::into_stopped)?;
        if self.cancellation_token().is_cancelled() {
            return Err(Error::stop_requested());
        }
        Ok(())
    }

    /// Waits for `future`, returning early if your task should stop. See
    /// [`Held::unless_stopped`](crate::Held::unless_stopped).
    ///
    /// # Errors
    /// Returns the same error as [`Hold::check_stop`].
    ///
    /// # Cancel safety
    /// Dropping the returned future drops `future`.
    fn unless_stopped<'a, F, T>(&'a self, future: F) -> WorkFuture<'a, T>
    where
        F: Future<Output = T> + Send + 'a,
        T: 'a,
    {
        Box::pin(work_unless_stopped(self, future))
    }

    /// Runs `work` for as long as the lock is held, even after a stop request. See
    /// [`Held::run_ignoring_stop`](crate::Held::run_ignoring_stop).
    ///
    /// # Errors
    /// Returns [`Lost`](crate::ErrorKind::Lost) if the lock is lost or released before `work`
    /// finishes.
    ///
    /// # Cancel safety
    /// Dropping the future drops `work`.
    fn run_ignoring_stop<'a, F, T>(&'a self, work: F) -> WorkFuture<'a, T>
    where
        F: Future<Output = T> + Send + 'a,
        T: 'a,
    {
        Box::pin(work_ignoring_stop(self, |_| work))
    }
}

/// Waits for `future`, returning early if `held` signals that your task should stop.
///
/// This is useful when you implement your own [`Hold`]. It behaves like [`Hold::unless_stopped`],
/// but doesn't require the future to be `Send`.
///
/// # Errors
/// Returns the same error as [`Hold::check_stop`].
///
/// # Cancel safety
/// Dropping the returned future drops `future`.
pub async fn work_unless_stopped<F: Future>(held: &impl Hold, future: F) -> Result<F::Output, Error> {
    // A future from outside Tokio can be always ready. The task must still yield now and then, or a
    // shutdown future in the same task would never be polled.
    consume_budget().await;

    let mut cancelled = pin!(held.cancellation_token().cancelled_owned().fuse());
    let mut future = pin!(future);
    poll_fn(|cx| {
        // Poll the token only to register the waker. We rely on `check_stop` instead, because it
        // also detects a deadline that has just passed.
        let _ = cancelled.as_mut().poll(cx);
        held.check_stop()?;
        future.as_mut().poll(cx).map(Ok)
    })
    .await
}

/// Calls `work` and polls its future for as long as the lock is held.
///
/// This is useful when you implement your own [`Hold`]. It behaves like
/// [`Hold::run_ignoring_stop`], but doesn't require `work` to be `Send`. If the lock is no longer
/// held, `work` isn't called.
///
/// The future is boxed so that nested recipes don't multiply its stack usage.
///
/// # Errors
/// Returns the same error as [`Hold::run_ignoring_stop`].
///
/// # Cancel safety
/// Dropping the future drops `work`.
pub fn work_ignoring_stop<H, F, W>(held: &H, work: F) -> impl Future<Output = Result<W::Output, Error>>
where
    H: Hold,
    F: FnOnce(H) -> W,
    W: Future,
{
    let work = Box::new(work);
    async move {
        held.check_ignoring_stop()?;

        let mut ended = pin!(held.lost());
        let mut work = start(held, work);
        poll_fn(|cx| {
            let ended = ended.as_mut().poll(cx);
            // After a pause, the runtime may poll the work before the task that reports the loss.
            held.check_ignoring_stop()?;

            // Our own holds always fail the check above first, but a custom `Hold` might not.
            if let Poll::Ready(loss) = ended {
                return Poll::Ready(Err(Error::lost("hold", loss)));
            }

            work.as_mut().poll(cx).map(|output| {
                // The hold may have ended while the work ran.
                held.check_ignoring_stop()?;
                Ok(output)
            })
        })
        .await
    }
}

/// This is a separate function so that its copies of the future are off the stack before the first
/// poll.
#[inline(never)]
fn start<H: Hold, W>(held: &H, work: impl FnOnce(H) -> W) -> Pin<Box<W>> {
    Box::pin(work(held.clone()))
}
