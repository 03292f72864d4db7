//! The sessions of `leasehold doctor`, which are closed however the checks end.
//!
//! # Implementation
//!
//! 1. Every entry belongs to a session, so closing the sessions removes the entries.
//! 2. A signal drops the checks at any await. Their guards and waits then withdraw their entries,
//!    and [`Sessions::close`] waits for these withdrawals.
//! 3. A dropped connect leaves its session until the TTL has passed. So [`Sessions`] owns
//!    the running connect, and `close` waits for the result.

use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{LocalBoxFuture, join_all};
use leasehold::{Coordinator, CoordinatorBuilder, Error};
use tokio::time::timeout;

/// The time for a running connect, and then for the withdrawals.
const GRACE: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct Sessions {
    opened: Vec<Coordinator>,
    opening: Option<LocalBoxFuture<'static, Result<Coordinator, Error>>>,
}

impl Sessions {
    pub(super) async fn open(&mut self, builder: CoordinatorBuilder) -> Result<Coordinator, Error> {
        let opened = self.opening.insert(builder.connect().boxed_local()).await;
        self.opening = None;
        opened.inspect(|coordinator| self.opened.push(coordinator.clone()))
    }

    /// Closes all sessions. Returns `false` if the service has not confirmed every withdrawal.
    pub(super) async fn close(mut self) -> bool {
        if let Some(opening) = self.opening
            && let Ok(Ok(coordinator)) = timeout(GRACE, opening).await
        {
            self.opened.push(coordinator);
        }
        let closed = join_all(self.opened.iter().map(|coordinator| coordinator.shutdown(GRACE))).await;
        closed.iter().all(Result::is_ok)
    }
}
