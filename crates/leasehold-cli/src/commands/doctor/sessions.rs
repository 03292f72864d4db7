//! The sessions that `leasehold doctor` opens, which are closed whatever happens to the checks.
//!
//! # Implementation
//!
//! 1. Every entry belongs to a session, so closing the sessions removes the entries.
//! 2. A signal can drop the checks at any await point. Their guards and pending acquisitions then
//!    withdraw their entries, and [`Sessions::close`] waits for them to do so.
//! 3. Dropping a connection attempt would leave its session behind until the TTL expires. To avoid
//!    that, [`Sessions`] owns the pending attempt, and `close` waits for its result.

use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{LocalBoxFuture, join_all};
use leasehold::{Coordinator, CoordinatorBuilder, Error};
use tokio::time::timeout;

/// How long to wait for a pending connection attempt, and then for the withdrawals.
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
