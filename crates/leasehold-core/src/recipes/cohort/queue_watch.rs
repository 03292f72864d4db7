//! Who else wants an entry that nobody in the cohort has at the moment.
//!
//! # Implementation
//!
//! Two ways to know. *To be told*: the queue is watched as waiters watch theirs, which costs the service an event for each change, and comes
//! somewhat later than it. *To ask*: the entry is written once more as it is, and then the queue is looked at. A look is at least as new as what
//! the same session has written (contract, `Queue` 3), so it shows everybody who was there before the write.
//!
//! Dropped at an await, a write may still arrive. It changes the version of the entry and nothing else, for which its holder looks at it again.

use tokio::time::sleep;

use super::state::{Contention, Idle};
use crate::contract::backend::{Queue, UpdateEntry, UpdateEntryOutcome, WatchTarget};
use crate::contract::backend_error::BackendError;
use crate::contract::contenders::{AttemptId, Contenders};
use crate::engine::Engine;
use crate::engine::held::Held;
use crate::engine::queue_entry::transient_backoff;
use crate::util::environment::sleep_until_deadline;

/// Resolves when something is known of others; with `None` when it is time to look at the state again. Never while somebody has a turn.
pub(super) async fn watch_contention(
    engine: &Engine,
    entry: &Held,
    idle: Option<Idle>,
) -> Option<Contention> {
    let Some(Idle { until: end, query_service: ask, turns }) = idle else {
        return std::future::pending().await;
    };
    let live = match engine.live_session().await {
        Ok(live) if entry.state().is_in_session(&live) => live,
        // The hold is over, which is heard elsewhere.
        _ => return std::future::pending().await,
    };
    let (path, attempt) = entry.state().entry();
    let queue = live.session.queue(path);
    tokio::select! {
        () = wait_for_contender(engine, &*queue, attempt) => Some(Contention::Contended),
        // Without an answer it is as if somebody were there.
        alone = confirm_uncontended(&*queue, attempt), if ask => match alone {
            Ok(true) => Some(Contention::Uncontended { turns }),
            Ok(false) | Err(_) => Some(Contention::Contended),
        },
        _ = entry.asked_to_release() => None,
        () = sleep_until_deadline(end) => None,
    }
}

/// Resolves when somebody else is seen in the queue.
async fn wait_for_contender(engine: &Engine, queue: &dyn Queue, own: AttemptId) {
    let mut backoff = transient_backoff(&engine.random_source);
    loop {
        let changed = match read_contention(queue, own).await {
            Ok((true, _)) => return,
            Ok((false, revision)) => queue.changed(WatchTarget::Queue { revision }).await,
            Err(error) => Err(error),
        };
        match changed {
            Ok(()) => backoff = transient_backoff(&engine.random_source),
            Err(_) => sleep(backoff.next_delay()).await,
        }
    }
}

/// Asks the service whether nobody else is in the queue.
async fn confirm_uncontended(queue: &dyn Queue, own: AttemptId) -> Result<bool, BackendError> {
    let Some(entry) = queue.entry(own).await? else { return Ok(false) };
    let same =
        UpdateEntry { attempt: own, mode: entry.mode, value: entry.value, if_version: Some(entry.version) };
    match queue.update_entry(same).await? {
        UpdateEntryOutcome::Done { .. } => read_contention(queue, own).await.map(|(others, _)| !others),
        // Somebody has something to say to the holder.
        UpdateEntryOutcome::VersionDiffers => Ok(false),
    }
}

/// Whether there are others, and the revision of the queue.
async fn read_contention(queue: &dyn Queue, own: AttemptId) -> Result<(bool, u64), BackendError> {
    let mut seen = (true, 0);
    let visit = &mut |contenders: &Contenders| {
        let others = contenders.iter().any(|contender| contender.attempt != own);
        seen = (others, contenders.revision());
    };
    queue.contenders(visit).await?;
    Ok(seen)
}
