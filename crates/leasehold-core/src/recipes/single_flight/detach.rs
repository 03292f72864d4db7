//! Lets a call outlive its caller. See the [parent module](super) for the correctness argument.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt};
use tokio::runtime::Handle;
use tokio::sync::SetOnce;
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;

use crate::engine::Engine;
use crate::util::sync::Mutex;

/// How long a call ran before it was dropped. Empty while the caller is still waiting.
pub(super) type DroppedAfter = SetOnce<Duration>;

struct DetachOnDrop<'a, T: 'static> {
    engine: &'a Engine,
    /// `None` while being polled and after completion, so that a panic detaches nothing.
    call: Option<BoxFuture<'static, T>>,
    dropped_after: Arc<DroppedAfter>,
    begun: Instant,
    runtime: Option<Handle>,
}

/// Polls `call`. If dropped, sets `dropped_after` and moves `call` to a task on the caller's
/// runtime.
pub(super) async fn detach_on_drop<T: 'static>(
    engine: &Engine,
    call: BoxFuture<'static, T>,
    dropped_after: Arc<DroppedAfter>,
    begun: Instant,
) -> T {
    let mut owner =
        DetachOnDrop { engine, call: Some(call), dropped_after, begun, runtime: Handle::try_current().ok() };

    poll_fn(|context| {
        let mut call = owner.call.take().expect("an ended call is not polled");
        let poll = call.poll_unpin(context);
        if poll.is_pending() {
            owner.call = Some(call);
        }
        poll
    })
    .await
}

impl<T> Drop for DetachOnDrop<'_, T> {
    fn drop(&mut self) {
        let Some(call) = self.call.take() else { return };
        let Some(runtime) = &self.runtime else { return };

        let engine = self.engine;
        let dropped_after = self.begun.elapsed();
        let _ = self.dropped_after.set(dropped_after);

        // The slot is empty during a poll, so the driver never waits for the application.
        let slot = Arc::new(Mutex::new(Some(call)));
        let time_limit = dropped_after.max(engine.options.ttl) + engine.request_timeout * 2;
        let weak_slot = Arc::downgrade(&slot);
        let timer = AbortOnDropHandle::new(engine.driver.spawn(async move {
            sleep(time_limit).await;

            let Some(slot) = weak_slot.upgrade() else { return };
            let unpolled_call = slot.lock().take();
            drop(unpolled_call);
        }));

        runtime.spawn(poll_fn(move |context| {
            let _owned = &timer;
            let Some(mut call) = slot.lock().take() else { return Poll::Ready(()) };

            let poll = call.poll_unpin(context).map(drop);
            if poll.is_pending() {
                *slot.lock() = Some(call);
            }
            poll
        }));
    }
}
