//! Repeats a session's recent withdrawals after a reconnect.
//!
//! # Implementation
//!
//! 1. A failover, or a crash before a sync, can undo an acknowledged withdrawal.
//! 2. The restored entry has no guard or waiter. The session's renewals keep it alive, so it blocks
//!    its queue.
//! 3. So each reconnect repeats the withdrawals of the last TTL. This is harmless, because attempt
//!    ids are never reused.
//!
//! Each session has a task for this, which retries transient errors. The task is dropped only with
//! its session or runtime. A full list forgets its oldest withdrawals.

use std::collections::VecDeque;
use std::time::Duration;

use leasehold_core::sync::Mutex;
use leasehold_core::{AttemptId, BackendError, Backoff};
use tokio::time::{Instant, sleep};

use crate::connection::Call;
use crate::error::Idempotency;
use crate::scripts;
use crate::session::SessionContext;

/// Enough for several seconds of a very busy session.
const MAX_WITHDRAWALS: usize = 10_000;

/// Entries removed per script.
const MAX_BATCH_SIZE: usize = 500;

#[derive(Default)]
pub(crate) struct RecentWithdrawals(Mutex<VecDeque<(Instant, AttemptId)>>);

impl RecentWithdrawals {
    /// Records a withdrawal.
    pub(crate) fn add(&self, attempt: AttemptId, retention: Duration) {
        let (now, mut withdrawals) = (Instant::now(), self.0.lock());
        while withdrawals.front().is_some_and(|(at, ..)| now - *at > retention)
            || withdrawals.len() >= MAX_WITHDRAWALS
        {
            withdrawals.pop_front();
        }
        withdrawals.push_back((now, attempt));
    }

    fn all(&self) -> Vec<AttemptId> {
        self.0.lock().iter().map(|(_, attempt)| *attempt).collect()
    }
}

/// Repeats the withdrawals after every reconnect, until the future is dropped.
pub(crate) async fn reapply_after_reconnect(context: &SessionContext) {
    let mut generation = context.connection.generation();
    loop {
        generation = context.connection.wait_reconnected(generation).await;
        let mut backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(1));
        while let Err(error) = reapply_withdrawals(context).await {
            if !error.is_transient() {
                break;
            }
            sleep(backoff.next_delay()).await;
        }
    }
}

async fn reapply_withdrawals(context: &SessionContext) -> Result<(), BackendError> {
    for attempts in context.withdrawals.all().chunks(MAX_BATCH_SIZE) {
        let attempts: Vec<String> = attempts.iter().map(AttemptId::to_string).collect();
        let attempts: Vec<&[u8]> = attempts.iter().map(String::as_bytes).collect();
        let (keys, args) = (context.keyspace.script_keys(), context.args(&attempts));
        let (what, script) = ("repetition of recent withdrawals", &scripts::REDELETE);
        context.run(&Call { what, effect: Idempotency::ReadOnly, script, keys: &keys, args: &args }).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use leasehold_core::AttemptIds;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn withdrawals_are_bounded_by_age_and_count() {
        let (withdrawals, ids) = (RecentWithdrawals::default(), AttemptIds::new().unwrap());
        let (retention, second) = (Duration::from_secs(5), Duration::from_secs(1));
        let [first, later] = [ids.next(), ids.next()];
        withdrawals.add(first, retention);
        tokio::time::advance(retention).await;
        withdrawals.add(later, retention);
        assert_eq!(withdrawals.all(), [first, later]);
        tokio::time::advance(second).await;
        let last = ids.next();
        withdrawals.add(last, retention);
        assert_eq!(withdrawals.all(), [later, last]);
        (0..MAX_WITHDRAWALS).for_each(|_| withdrawals.add(ids.next(), retention));
        assert_eq!(withdrawals.all().len(), MAX_WITHDRAWALS);
        assert!(!withdrawals.all().contains(&last));
    }
}
