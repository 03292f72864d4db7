//! Waits for a future on a thread.
//!
//! # Implementation
//!
//! The work is done by tasks on the driver's thread. All that the futures of this crate's methods do is to wait for an answer of theirs,
//! so they need no runtime here: a waker that unparks the thread is enough. A wake-up is remembered in a flag, since whatever is polled
//! may park this thread itself and so use up the one token that `unpark` leaves. The flag is set before the token is given and
//! taken before the poll, so a wake-up that comes during a poll leads to another one.
//!
//! Where there is a timeout, it is the parking that ends. There is one poll after it, whether or not the flag is set, so what has come by
//! then is not missed, and a future that wakes itself in every poll is given up all the same.

use std::future::Future;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use tokio::sync::oneshot;

/// Waits for a future of this crate, and answers its output: the bridge from code without async to what has no twin here.
///
/// ```
/// use leasehold::blocking::{self, wait};
///
/// # fn main() -> Result<(), leasehold::Error> {
/// let guard = blocking::connect("memory://")?.mutex("one").lock()?;
/// let lost = guard.lost();
/// std::thread::spawn(move || println!("{}", wait(lost))); // told as soon as the lock is released or lost
/// # Ok(()) }
/// ```
///
/// Futures of others work if they need no runtime to be polled in. Of this crate's, `inspect` of the Redis backend alone needs one.
///
/// # Panics
/// When called from asynchronous code of Tokio; see [the module](crate::blocking#panics).
#[track_caller]
pub fn wait<F: Future>(future: F) -> F::Output {
    let parking = Parker::new();
    let mut future = pin!(future);
    loop {
        if let Poll::Ready(output) = parking.poll(future.as_mut()) {
            return output;
        }
        parking.park();
    }
}

/// As [`wait`], but for at most `timeout`: then the future is dropped, and the answer is `None`.
///
/// What that means for each future is in its documentation, under the heading of cancel safety. Methods that have a time-out of their
/// own (`try_lock_for` and its like) tell more.
///
/// ```
/// use leasehold::blocking::{self, wait_for};
/// use std::time::Duration;
///
/// # fn main() -> Result<(), leasehold::Error> {
/// let coordinator = blocking::connect("memory://")?;
/// let barrier = coordinator.double_barrier("handover", 2);
/// let entered = wait_for(barrier.as_async().enter(), Duration::from_millis(10));
/// assert!(entered.is_none(), "the other one has not come");
/// # Ok(()) }
/// ```
///
/// # Panics
/// When called from asynchronous code of Tokio; see [the module](crate::blocking#panics).
#[track_caller]
pub fn wait_for<F: Future>(future: F, timeout: Duration) -> Option<F::Output> {
    let parking = Parker::new();
    let mut future = pin!(future);
    // A timeout beyond what the clock can tell has no end.
    let deadline = Instant::now().checked_add(timeout);
    let mut timed_out = false;
    loop {
        if let Poll::Ready(output) = parking.poll(future.as_mut()) {
            return Some(output);
        }
        if timed_out {
            return None;
        }
        match deadline {
            Some(deadline) => timed_out = parking.park_until(deadline),
            None => parking.park(),
        }
    }
}

/// Tokio knows whether this thread drives tasks, which is not the same as whether it has a runtime at hand: threads of `spawn_blocking`
/// have. It tells by a panic, in whatever of its methods waits.
#[track_caller]
fn panic_in_async_code() {
    let (sender, receiver) = oneshot::channel::<()>();
    drop(sender);
    // It is closed, so there is nothing to wait for.
    let _ = receiver.blocking_recv();
}

/// A thread that waits for a future.
struct Parker {
    thread_waker: Arc<ThreadWaker>,
    waker: Waker,
}

impl Parker {
    /// Of this thread.
    #[track_caller]
    fn new() -> Self {
        panic_in_async_code();
        let thread_waker = Arc::new(ThreadWaker { thread: thread::current(), woken: AtomicBool::new(false) });
        Self { waker: Waker::from(thread_waker.clone()), thread_waker }
    }

    fn poll<F: Future>(&self, future: Pin<&mut F>) -> Poll<F::Output> {
        future.poll(&mut Context::from_waker(&self.waker))
    }

    /// Until the future wants to be polled.
    fn park(&self) {
        while !self.thread_waker.take_wake_up() {
            thread::park();
        }
    }

    /// As that, until the deadline; whether that has passed.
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
    fn a_wake_up_is_not_lost_to_a_park_inside_of_the_future() {
        for timeout in [None, Some(Duration::MAX), Some(Duration::from_secs(60))] {
            let mut polls = 0;
            let future = poll_fn(|context| {
                polls += 1;
                if polls == 3 {
                    return Poll::Ready("done");
                }
                context.waker().wake_by_ref();
                // Uses up the token, as a lock of the standard library may.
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
    fn wake_ups_of_other_threads_arrive() {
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
            assert_eq!(wait_for(ready(7), timeout), Some(7), "what is there is answered without waiting");
        }
    }
}
