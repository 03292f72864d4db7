//! A holder's entry, which both the holder and other clients can change.
//!
//! # Implementation
//!
//! 1. **The task watches the entry's mode and version**, starting about 50 ms after the grant so
//!    that a short hold costs only an enqueue and a withdrawal. Earlier changes are still detected,
//!    because the initial version is known: it equals the order. After each notification, the task
//!    reads the entry. A different order means that the granted entry is gone (see
//!    [`crate::engine::queue_entry`]).
//! 2. **An entry has several writers.** The holder owns the mode, payload and claims. Clients that
//!    request or force a release own the `asked` and `broken` fields. All writers use
//!    compare-and-set, and read again and merge after a conflict. After a lost reply, a read shows
//!    whether the change was applied.
//! 3. **Dropping the future that waits for a change has no effect.** An update is only dropped when
//!    the hold ends.

use std::sync::Arc;

use bytes::Bytes;
use tokio::time::sleep;

use crate::contract::backend_error::{BackendError, BackendErrorKind};
use crate::contract::contenders::Mode;
use crate::contract::loss::LossReason;
use crate::contract::queue::{Entry, Queue, UpdateEntry, UpdateEntryOutcome};
use crate::engine::entry_value::{EntryValue, ValueFormat};
use crate::engine::held::HoldState;
use crate::engine::queue_entry::{QueueEntry, transient_backoff};
use crate::util::environment::Backoff;

/// A held entry, with its last known content.
pub(super) struct GrantedEntry {
    pub(super) own: QueueEntry,
    value: Box<EntryValue>,
    /// The entry version that `value` and the mode correspond to.
    version: u64,
    state: Arc<HoldState>,
}

/// A change to the entry. `None` leaves a field unchanged.
#[derive(Debug, Clone, Default)]
pub(crate) struct EntryPatch {
    pub(crate) mode: Option<Mode>,
    pub(crate) payload: Option<Bytes>,
    pub(crate) claims: Option<Arc<str>>,
}

/// Why a change was abandoned.
pub(super) enum ChangeError {
    HoldEnded(LossReason),
    Refused(BackendError),
}

impl GrantedEntry {
    pub(super) fn new(mut own: QueueEntry, value: Box<EntryValue>, state: Arc<HoldState>) -> Self {
        own.mark_granted(state.since());
        // An entry's initial version is its order.
        Self { version: own.order, own, value, state }
    }

    /// Waits until another client has changed the entry. Returns `None` if it was removed.
    pub(super) fn wait_modified(&self) -> impl Future<Output = Option<Entry>> {
        self.own.wait_modified(self.version)
    }

    /// Updates our copy of the entry to match the service. Returns `Err` if the new state ends the
    /// hold.
    pub(super) fn adopt(&mut self, stored: Option<Entry>) -> Result<(), LossReason> {
        let Some(stored) = stored else { return Err(LossReason::EntryRemoved) };
        if stored.order != self.own.order || !stored.mode.requests_same_as(self.own.mode) {
            // Contenders are granted based on this entry's mode and position. If either differs,
            // the original grant is no longer protected.
            return Err(LossReason::EntryRemoved);
        }
        self.own.mode = stored.mode;
        self.version = stored.version;

        let Some(value) = self.value_format().decode(&stored.value) else {
            // The value is not in leasehold's format. The holder's next change replaces it.
            return Ok(());
        };
        if let Some(requester) = &value.force_released_by {
            self.state.record_forced_release(requester);
            return Err(LossReason::ForceReleased);
        }
        if let Some(requester) = &value.release_requested_by {
            self.state.request_release(requester);
        }

        *self.value = value;
        Ok(())
    }

    /// Writes a change, retrying after conflicts and transient errors.
    pub(super) async fn update(&mut self, patch: EntryPatch) -> Result<(), ChangeError> {
        let mut backoff = transient_backoff(&self.own.live.random_source);
        loop {
            let mode = patch.mode.unwrap_or(self.own.mode);
            let mut value = self.value.clone();
            if let Some(payload) = &patch.payload {
                value.payload = payload.clone();
            }
            if let Some(claims) = &patch.claims {
                value.claims = Some(claims.clone());
            }
            let max_bytes = self.own.live.max_value_bytes;
            let encoded =
                self.value_format().encode_within(&value, max_bytes).map_err(ChangeError::Refused)?;

            let update = UpdateEntry {
                attempt: self.own.attempt,
                mode,
                value: encoded.clone(),
                if_version: Some(self.version),
            };
            match self.own.queue.update_entry(update).await {
                Ok(UpdateEntryOutcome::Done { version }) => {
                    self.own.mode = mode;
                    self.value = value;
                    self.version = version;
                    return Ok(());
                }
                Ok(UpdateEntryOutcome::VersionDiffers) => {}
                Err(error) => self.back_off(error, &mut backoff).await?,
            }

            // Another client changed the entry, or the outcome of the update is unknown.
            let stored = match self.own.queue.entry(self.own.attempt).await {
                Ok(stored) => stored,
                Err(error) => {
                    self.back_off(error, &mut backoff).await?;
                    continue;
                }
            };

            let mut is_applied = false;
            if let Some(stored) = &stored
                && stored.mode == mode
            {
                self.own.mode = mode;
                is_applied = stored.value == encoded;
            }

            self.adopt(stored).map_err(ChangeError::HoldEnded)?;
            if is_applied {
                return Ok(());
            }
        }
    }

    /// Backs off before a failed request is retried. Returns `Err` if it must not be retried.
    async fn back_off(&self, error: BackendError, backoff: &mut Backoff) -> Result<(), ChangeError> {
        match error.kind() {
            BackendErrorKind::NoEntry => Err(ChangeError::HoldEnded(LossReason::EntryRemoved)),
            BackendErrorKind::SessionLost => Err(ChangeError::HoldEnded(self.own.live.mark_ended())),
            _ if error.is_transient() => {
                sleep(backoff.next_delay()).await;
                Ok(())
            }
            _ => Err(ChangeError::Refused(error)),
        }
    }

    fn value_format(&self) -> ValueFormat {
        ValueFormat::of(&self.own.path)
    }
}
