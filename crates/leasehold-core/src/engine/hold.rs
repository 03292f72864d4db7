//! The interface of all holds, and the loop that runs work under a hold.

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

/// A handle for observing the hold of any lock. Each [`Guard`](crate::Guard) dereferences to a
/// `Hold`.
///
/// Work calls [`Hold::check_stop`] between its steps, and waits in [`Hold::unless_stopped`]. Both
/// end the work at a loss, and when it is asked to stop.
///
/// The trait has no fencing token, because some locks have none. Code that needs a token takes a
/// [`Held`](crate::Held).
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
    /// **This check passes after a stop request**, so it suits only the steps that finish the work,
    /// such as a last checkpoint. A loop needs [`Hold::check_stop`], or it delays each handover by
    /// the grace period and a TTL.
    ///
    /// # Errors
    /// [`Lost`](crate::ErrorKind::Lost), with its [cause](Error::loss), if the hold has ended.
    fn check_ignoring_stop(&self) -> Result<(), Error>;

    /// Waits until the hold ends, and returns the loss. See [`Held::lost`](crate::Held::lost).
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    fn lost(&self) -> impl Future<Output = Loss> + Send + 'static + use<Self>;

    /// Waits until the hold will end within `margin`, or has ended. See
    /// [`Held::expiring`](crate::Held::expiring).
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    fn expiring(&self, margin: Duration) -> impl Future<Output = ()> + Send + 'static + use<Self>;

    /// Returns a token that is cancelled when the work should stop. See
    /// [`Held::cancellation_token`](crate::Held::cancellation_token).
    fn cancellation_token(&self) -> CancellationToken;

    /// Checks that the work should go on: the lock is held, and the
    /// [token](Hold::cancellation_token) is not cancelled. See
    /// [`Held::check_stop`](crate::Held::check_stop).
    ///
    /// # Errors
    /// [`Stopped`](crate::ErrorKind::Stopped) otherwise.
    fn check_stop(&self) -> Result<(), Error> {
        self.check_ignoring_stop().map_err(Error::into_stopped)?;
        if self.cancellation_token().is_cancelled() {
            return Err(Error::stop_requested());
        }
        Ok(())
    }

    /// Waits for `future`, unless the work should stop first. See
    /// [`Held::unless_stopped`](crate::Held::unless_stopped).
    ///
    /// # Errors
    /// Same as [`Hold::check_stop`].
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

    /// Runs `work` while the hold lasts, even after a stop request. See
    /// [`Held::run_ignoring_stop`](crate::Held::run_ignoring_stop).
    ///
    /// # Errors
    /// [`Lost`](crate::ErrorKind::Lost) if the hold ends first.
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

/// Polls `future` until the work under `held` should stop. For authors of a [`Hold`]: implements
/// [`Hold::unless_stopped`], also for a future that is not `Send`.
///
/// # Errors
/// Same as [`Hold::check_stop`].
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
        // The token only wakes the task. The check also sees a deadline that has just passed.
        let _ = cancelled.as_mut().poll(cx);
        held.check_stop()?;
        future.as_mut().poll(cx).map(Ok)
    })
    .await
}

/// Calls `work` and polls its future while the hold lasts. Skips the call if the hold has ended.
/// For authors of a [`Hold`]: implements [`Hold::run_ignoring_stop`], also for work that is not
/// `Send`.
///
/// The work is stored on the heap. So nested recipes do not multiply its size on the stack.
///
/// # Errors
/// Same as [`Hold::run_ignoring_stop`].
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

/// A function of its own, so that its copies of the future leave the stack before the first poll.
#[inline(never)]
fn start<H: Hold, W>(held: &H, work: impl FnOnce(H) -> W) -> Pin<Box<W>> {
    Box::pin(work(held.clone()))
}
