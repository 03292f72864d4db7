//! A call that outlives its caller. The [parent module](super) has the argument.

use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt};
use tokio::runtime::Handle;
use tokio::sync::SetOnce;
use tokio::time::Instant;

/// The time from the start of a call to its drop. Empty while the caller waits.
pub(super) type Patience = SetOnce<Duration>;

struct DetachOnDrop<T: 'static> {
    /// `None` during a poll and after the end, so a panic detaches nothing.
    call: Option<BoxFuture<'static, T>>,
    patience: Arc<Patience>,
    begun: Instant,
    runtime: Option<Handle>,
}

/// Polls `call`. A drop sets `patience`, and moves `call` to a task of the caller's runtime.
pub(super) async fn detach_on_drop<T: 'static>(
    call: BoxFuture<'static, T>,
    patience: Arc<Patience>,
    begun: Instant,
) -> T {
    let mut owner = DetachOnDrop { call: Some(call), patience, begun, runtime: Handle::try_current().ok() };
    poll_fn(|context| {
        let mut call = owner.call.take().expect("an ended call is not polled");
        let poll = call.poll_unpin(context);
        owner.call = poll.is_pending().then_some(call);
        poll
    })
    .await
}

impl<T> Drop for DetachOnDrop<T> {
    fn drop(&mut self) {
        if let (Some(call), Some(runtime)) = (self.call.take(), &self.runtime) {
            let _ = self.patience.set(self.begun.elapsed());
            runtime.spawn(call.map(drop));
        }
    }
}
