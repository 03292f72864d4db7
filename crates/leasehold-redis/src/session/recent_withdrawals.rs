//! What this session has withdrawn lately, and sees to it that it stays away.
//!
//! # Implementation
//!
//! A server that takes over in a failover, or has crashed without having synced its file, may not know of a withdrawal
//! that was answered: then the entry is there again, nobody minds it, and our own renewals keep it there, at the head
//! of its queue. So whenever the session's connection is a new one, what was withdrawn within a TTL is removed once
//! more. Attempts are never used again, so that harms nobody.
//!
//! One task a session does it; it is dropped at an await only with its session or its runtime. What it could not remove it
//! tries again. The list has a limit, beyond which the oldest are forgotten.

use std::collections::VecDeque;
use std::time::Duration;

use leasehold_core::sync::Mutex;
use leasehold_core::{AttemptId, BackendError, Backoff};
use tokio::time::{Instant, sleep};

use crate::connection::Call;
use crate::error::Idempotency;
use crate::scripts;
use crate::session::SessionContext;

/// Some seconds of a very busy session.
const MAX_WITHDRAWALS: usize = 10_000;

/// How many are removed by one script.
const MAX_BATCH_SIZE: usize = 500;

#[derive(Default)]
pub(crate) struct RecentWithdrawals(Mutex<VecDeque<(Instant, AttemptId)>>);

impl RecentWithdrawals {
    /// The attempt has no entry any more.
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

/// Removes it once more after every reconnection, until the future is dropped.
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
        let (what, script) = ("removal of what had been withdrawn", &scripts::REDELETE);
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
