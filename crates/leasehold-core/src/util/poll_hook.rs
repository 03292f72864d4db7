//! A hook that runs before each poll of a task.

use std::fmt;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

/// A hook that allows or blocks each poll of a task.
///
/// Blocked tasks behave like a paused process: they make no progress, but the clock keeps running.
/// Use the hook to pause and resume a coordinator in tests
/// ([`CoordinatorBuilder::poll_hook`](crate::CoordinatorBuilder::poll_hook)), or to count or trace
/// polls.
#[derive(Clone)]
#[doc(hidden)]
pub struct PollHook(Arc<HookFn>);

type HookFn = dyn Fn(&mut Context<'_>) -> Poll<()> + Send + Sync;

impl PollHook {
    /// Creates a hook that lets a future be polled only when `open` returns `Ready`. If `open`
    /// returns `Pending`, it must arrange to wake the task later.
    pub fn new(open: impl Fn(&mut Context<'_>) -> Poll<()> + Send + Sync + 'static) -> Self {
        Self(Arc::new(open))
    }

    /// Polls `future` only when the hook allows it.
    ///
    /// # Cancel safety
    /// Dropping the returned future drops `future`, even if the hook is currently blocking it.
    pub async fn wrap<F: Future>(self, future: F) -> F::Output {
        let mut future = pin!(future);
        poll_fn(|context| {
            ready!((self.0)(context));
            future.as_mut().poll(context)
        })
        .await
    }
}

impl fmt::Debug for PollHook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PollHook").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::sync::watch;
    use tokio::time::{Instant, sleep, timeout};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn ready_future_completes_only_when_the_hook_allows_polls() {
        let (open, opened) = watch::channel(true);
        let poll_hook = PollHook::new(move |context| {
            let mut opened = opened.clone();
            pin!(opened.wait_for(|open| *open)).poll(context).map(|_| ())
        });

        let start = Instant::now();
        // This hook does not keep the waker, so the test polls again itself.
        let mut slept = Box::pin(poll_hook.wrap(sleep(Duration::from_secs(2))));
        assert!(timeout(Duration::from_secs(1), &mut slept).await.is_err(), "it sleeps");

        open.send_replace(false);
        assert!(timeout(Duration::from_secs(9), &mut slept).await.is_err(), "the hook blocks polls");

        open.send_replace(true);
        slept.await;
        assert_eq!(start.elapsed(), Duration::from_secs(10));
    }
}
