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
        let opening = self.opening.insert(builder.connect().boxed_local());
        let opened = opening.await;
        self.opening = None;

        let coordinator = opened?;
        self.opened.push(coordinator.clone());
        Ok(coordinator)
    }

    /// Closes all sessions. Returns `false` if the service has not confirmed every withdrawal.
    pub(super) async fn close(mut self) -> bool {
        if let Some(opening) = self.opening {
            let opened = timeout(GRACE, opening).await;
            if let Ok(Ok(coordinator)) = opened {
                self.opened.push(coordinator);
            }
        }

        let closed = join_all(self.opened.iter().map(|coordinator| coordinator.shutdown(GRACE))).await;
        closed.iter().all(Result::is_ok)
    }
}
