//! Detects outside contenders while a cohort's entry is idle.
//!
//! # Implementation
//!
//! 1. *Watching* the queue costs the service one event per change, and these events arrive with a
//!    delay.
//! 2. *Confirming* rewrites the entry unchanged and then reads the queue. Because a read is at
//!    least as fresh as the session's own writes (contract, `Queue` 3), it shows every contender
//!    that arrived before the write.
//! 3. The write may still arrive after being cancelled. It changes only the entry's version, which
//!    causes the holder to reread the entry.

use tokio::time::sleep;

use super::state::{Contention, Idle};
use crate::contract::backend_error::BackendError;
use crate::contract::contenders::{AttemptId, Contenders};
use crate::contract::queue::{Queue, QueueScope, UpdateEntry, UpdateEntryOutcome, WatchTarget};
use crate::engine::Engine;
use crate::engine::held::Held;
use crate::engine::queue_entry::transient_backoff;
use crate::util::environment::sleep_until_deadline;

/// Waits to find out whether the lock is contended. Returns `None` if the caller must check
/// the state again. Never resolves if `idle` is `None`.
pub(super) async fn watch_contention(
    engine: &Engine,
    entry: &Held,
    idle: Option<Idle>,
) -> Option<Contention> {
    let Some(Idle { until, query_service, turns }) = idle else {
        return std::future::pending().await;
    };
    let live = match engine.live_session().await {
        Ok(live) if entry.state().is_in_session(&live) => live,
        // The hold has ended, which the caller detects separately.
        _ => return std::future::pending().await,
    };

    let (path, attempt) = entry.state().entry();
    let queue = live.session.queue(path);
    tokio::select! {
        () = wait_for_contender(engine, &*queue, attempt) => Some(Contention::Contended),
        // A failed check counts as contention.
        alone = confirm_uncontended(&*queue, attempt), if query_service => match alone {
            Ok(true) => Some(Contention::Uncontended { turns }),
            Ok(false) | Err(_) => Some(Contention::Contended),
        },
        _ = entry.asked_to_release() => None,
        () = sleep_until_deadline(until) => None,
    }
}

/// Waits until another contender appears in the queue.
async fn wait_for_contender(engine: &Engine, queue: &dyn Queue, own: AttemptId) {
    let mut backoff = transient_backoff(&engine.random_source);
    loop {
        let changed = match read_contention(queue, own).await {
            Ok(QueueContention::Contended) => return,
            Ok(QueueContention::Uncontended { revision }) => {
                queue.wait(QueueScope::Whole, WatchTarget::Queue { revision }).await
            }
            Err(error) => Err(error),
        };

        match changed {
            Ok(_) => backoff = transient_backoff(&engine.random_source),
            Err(_) => sleep(backoff.next_delay()).await,
        }
    }
}

/// Returns `true` if the service confirms there is no other contender.
async fn confirm_uncontended(queue: &dyn Queue, own: AttemptId) -> Result<bool, BackendError> {
    let Some(entry) = queue.entry(own).await? else { return Ok(false) };

    let unchanged =
        UpdateEntry { attempt: own, mode: entry.mode, value: entry.value, if_version: Some(entry.version) };
    match queue.update_entry(unchanged).await? {
        UpdateEntryOutcome::Done { .. } => {
            let contention = read_contention(queue, own).await?;
            Ok(matches!(contention, QueueContention::Uncontended { .. }))
        }
        // Another client has changed the entry, for example to request a release.
        UpdateEntryOutcome::VersionDiffers => Ok(false),
    }
}

/// Whether the queue has any entries other than the cohort's.
enum QueueContention {
    Uncontended { revision: u64 },
    Contended,
}

async fn read_contention(queue: &dyn Queue, own: AttemptId) -> Result<QueueContention, BackendError> {
    let mut seen = QueueContention::Contended;
    let visit = &mut |contenders: &Contenders| {
        let is_alone = contenders.iter().all(|contender| contender.attempt == own);
        seen = if is_alone {
            QueueContention::Uncontended { revision: contenders.revision() }
        } else {
            QueueContention::Contended
        };
    };

    queue.view(QueueScope::Whole, visit).await?;
    Ok(seen)
}
