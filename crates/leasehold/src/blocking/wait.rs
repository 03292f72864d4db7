//! Functions that block a thread on a future.
//!
//! # Implementation
//!
//! 1. Tasks on the driver thread do the work, and this crate's futures only wait for their results.
//!    A waker that unparks the thread is therefore enough, and no runtime is needed.
//! 2. Each wake-up is recorded in a flag, because the future may park this thread itself and
//!    consume the `unpark` token.
//! 3. The flag is set before `unpark` and cleared before polling, so a wake-up during a poll causes
//!    another poll.
//! 4. After a timeout, the future is polled exactly once more, regardless of the flag. This ensures
//!    that a ready result is not missed and that a future that always wakes itself still times out.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use leasehold_core::{Error, ErrorKind};
use tokio::sync::oneshot;

/// Blocks the current thread until a future from this crate completes, and returns the future's
/// output.
///
/// ```
/// use leasehold::blocking::{self, wait};
///
/// # fn main() -> Result<(), leasehold::Error> {
/// let guard = blocking::connect("memory://")?.mutex("one").lock()?;
/// let lost = guard.lost();
/// std::thread::spawn(move || println!("{}", wait(lost))); // prints on release or loss
/// # Ok(()) }
/// ```
///
/// This works with any future that doesn't need a runtime. In this crate, the only future that
/// needs one is the Redis backend's `inspect`.
///
/// # Panics
/// Panics if called from async code; see the [module docs](crate::blocking#panics).
#[track_caller]
pub fn wait<F: Future>(future: F) -> F::Output {
    let parker = Parker::new();
    let mut future = pin!(future);

    loop {
        if let Poll::Ready(output) = parker.poll(future.as_mut()) {
            return output;
        }
        parker.park();
    }
}

/// Blocks like [`wait`], but drops the future and returns `None` if it hasn't finished within
/// `timeout`.
///
/// Each method's "Cancel safety" section explains what happens when its future is dropped. Methods
/// that take their own timeout, such as `try_lock_for`, return an error that tells you more than
/// `None` does.
///
/// ```
/// use leasehold::blocking::{self, wait_for};
/// use std::time::Duration;
///
/// # fn main() -> Result<(), leasehold::Error> {
/// let coordinator = blocking::connect("memory://")?;
/// let barrier = coordinator.double_barrier("handoff", 2);
/// let entered = wait_for(barrier.as_async().enter(), Duration::from_millis(10));
/// assert!(entered.is_none(), "the second party has not arrived");
/// # Ok(()) }
/// ```
///
/// # Panics
/// Panics if called from async code; see the [module docs](crate::blocking#panics).
// If this returned a `Result`, a single `?` would compile and hide the future's own error.
#[must_use = "`None` means that the future did not complete"]
#[track_caller]
pub fn wait_for<F: Future>(future: F, timeout: Duration) -> Option<F::Output> {
    let parker = Parker::new();
    let mut future = pin!(future);
    // A timeout that overflows the clock never expires.
    let deadline = Instant::now().checked_add(timeout);
    let mut timed_out = false;

    loop {
        if let Poll::Ready(output) = parker.poll(future.as_mut()) {
            return Some(output);
        }
        if timed_out {
            return None;
        }

        match deadline {
            Some(deadline) => timed_out = parker.park_until(deadline),
            None => parker.park(),
        }
    }
}

/// Waits up to `timeout` for the `next` item of a stream that only ends at shutdown.
#[track_caller]
pub(super) fn next_for<T>(
    next: impl Future<Output = Option<T>>,
    timeout: Duration,
) -> Result<Option<T>, Error> {
    match wait_for(next, timeout) {
        Some(Some(item)) => Ok(Some(item)),
        Some(None) => Err(Error::new(ErrorKind::Closed, "next_for", "the coordinator is shut down")),
        None => Ok(None),
    }
}

/// Panics if this thread drives Tokio tasks. The only way to find out is to call one of Tokio's
/// blocking methods, which panic on such a thread. Checking for a runtime handle would wrongly
/// reject `spawn_blocking` threads.
#[track_caller]
fn panic_in_async_code() {
    let (sender, receiver) = oneshot::channel::<()>();
    drop(sender);
    // Returns immediately because the channel is closed.
    let _ = receiver.blocking_recv();
}

/// A thread that waits for a future.
struct Parker {
    thread_waker: Arc<ThreadWaker>,
    waker: Waker,
}

impl Parker {
    /// Creates a parker for the current thread.
    #[track_caller]
    fn new() -> Self {
        panic_in_async_code();

        let thread_waker = Arc::new(ThreadWaker { thread: thread::current(), woken: AtomicBool::new(false) });
        Self { waker: Waker::from(thread_waker.clone()), thread_waker }
    }

    fn poll<F: Future>(&self, future: Pin<&mut F>) -> Poll<F::Output> {
        future.poll(&mut Context::from_waker(&self.waker))
    }

    /// Parks until the future is woken.
    fn park(&self) {
        loop {
            let woken = self.thread_waker.take_wake_up();
            if woken {
                return;
            }

            thread::park();
        }
    }

    /// Parks until a wake-up or the deadline. Returns `true` if the deadline has passed.
    fn park_until(&self, deadline: Instant) -> bool {
        loop {
            let woken = self.thread_waker.take_wake_up();
            let remaining = deadline.saturating_duration_since(Instant::now());
            if woken || remaining.is_zero() {
                return remaining.is_zero();
            }

            thread::park_timeout(remaining);
        }
    }
}

struct ThreadWaker {
    thread: Thread,
    woken: AtomicBool,
}

impl ThreadWaker {
    fn take_wake_up(&self) -> bool {
        self.woken.swap(false, Ordering::Acquire)
    }
}

impl Wake for ThreadWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.woken.store(true, Ordering::Release);
        self.thread.unpark();
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, poll_fn, ready};

    use super::*;

    #[test]
    fn wake_up_is_not_lost_if_the_future_parks_the_thread() {
        for timeout in [None, Some(Duration::MAX), Some(Duration::from_secs(60))] {
            let mut polls = 0;
            let future = poll_fn(|context| {
                polls += 1;
                if polls == 3 {
                    return Poll::Ready("done");
                }
                context.waker().wake_by_ref();
                // Consume the unpark token, as a standard library lock might.
                thread::park();
                Poll::Pending
            });

            let output = match timeout {
                None => Some(wait(future)),
                Some(timeout) => wait_for(future, timeout),
            };
            assert_eq!(output, Some("done"));
        }
    }

    #[test]
    fn future_can_be_woken_from_another_thread() {
        for round in 0..1000 {
            let (sender, receiver) = oneshot::channel();
            let sending = thread::spawn(move || sender.send(round));

            match round % 2 {
                0 => assert_eq!(wait(receiver), Ok(round)),
                _ => assert_eq!(wait_for(receiver, Duration::MAX), Some(Ok(round))),
            }
            sending.join().unwrap().unwrap();
        }
    }

    #[test]
    fn timeout_expires_even_if_the_future_always_wakes_itself() {
        let restless = || {
            poll_fn(|context| {
                context.waker().wake_by_ref();
                Poll::<()>::Pending
            })
        };

        for timeout in [Duration::ZERO, Duration::from_millis(30)] {
            let start = Instant::now();
            assert_eq!(wait_for(pending::<()>(), timeout), None);
            assert_eq!(wait_for(restless(), timeout), None);
            assert!(start.elapsed() >= 2 * timeout);
            assert_eq!(wait_for(ready(7), timeout), Some(7), "a ready future returns without waiting");
        }
    }
}
