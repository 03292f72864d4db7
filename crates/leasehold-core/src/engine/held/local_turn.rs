//! Holds that take turns on one entry.
//!
//! # Implementation
//!
//! A turn has a [`HoldState`] of its own. Who waits for its end waits for that of the entry's hold as well, and the token for its work is a child of
//! the entry's, so nobody stands in between. The reason is taken over by whoever looks first.
//!
//! **Guarded writes.** The service compares the *entry* when it decides a write on condition of a hold, and the entry outlives the turn. So a
//! write that is still on its way when its turn is over would be carried out in the next one's. It is counted from before it is sent until
//! it is known what came of it; one of which that is never known stays counted. Whoever ends a turn closes the count in the same step in which
//! he reads it ([`HoldState::end_writes`]): a write either is in that count, or finds it closed and is not sent.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};

use tokio::sync::SetOnce;
use tokio::time::Instant;

use super::{Held, HoldState};
use crate::contract::fencing_token::FencingToken;
use crate::observability::stats::StatsRecorder;

/// In the count of writes: no more of them.
const CLOSED: u32 = 1 << 31;

/// What a turn is one of.
pub(super) struct ParentHold {
    entry: Arc<HoldState>,
    /// How many guarded writes there are of which nobody knows yet what came of them, and [`CLOSED`].
    pending_writes: AtomicU32,
}

impl ParentHold {
    /// The hold of the entry.
    pub(super) fn entry(&self) -> &HoldState {
        &self.entry
    }
}

/// A write on condition of a hold. Dropped, it may still be carried out.
#[must_use = "it counts as one that may still be carried out"]
pub(crate) struct PendingWrite<'a>(Option<&'a AtomicU32>);

impl PendingWrite<'_> {
    /// It is known what came of it, and nothing of it is on its way any more.
    pub(crate) fn resolve(self) {
        if let Some(writes) = self.0 {
            writes.fetch_sub(1, Ordering::AcqRel);
        }
    }
}

impl Held {
    /// A turn on this hold's entry. The sub-order must be higher than that of the turn before.
    pub(crate) fn new_turn(&self, sub_order: u32, stats: &Arc<StatsRecorder>) -> Held {
        let entry = &self.state;
        let reporter = entry.reporter.for_turn(stats);
        Held::new(Arc::new(HoldState {
            reporter,
            path: entry.path.clone(),
            attempt: entry.attempt,
            engine: entry.engine.clone(),
            token: FencingToken::new(entry.token.epoch(), entry.token.order(), sub_order),
            liveness: entry.liveness.clone(),
            reason: OnceLock::new(),
            ended: SetOnce::new(),
            stop: OnceLock::new(),
            release_requested_by: SetOnce::new(),
            delivered: AtomicBool::new(true),
            since: Instant::now(),
            parent: Some(ParentHold { entry: entry.clone(), pending_writes: AtomicU32::new(0) }),
        }))
    }
}

impl HoldState {
    /// What the entry's hold knows of itself.
    pub(super) fn entry_hold(&self) -> &HoldState {
        self.parent.as_ref().map_or(self, ParentHold::entry)
    }

    /// Notes that something is about to be written on condition of this hold; `None` if it is over.
    pub(crate) fn begin_write(&self) -> Option<PendingWrite<'_>> {
        let Some(parent) = &self.parent else { return Some(PendingWrite(None)) };
        let counted = parent.pending_writes.fetch_update(Ordering::AcqRel, Ordering::Acquire, |writes| {
            (writes & CLOSED == 0).then_some(writes + 1)
        });
        counted.ok().map(|_| PendingWrite(Some(&parent.pending_writes)))
    }

    /// Lets no guarded write of this hold begin any more; whether it is known of all what came of them.
    pub(crate) fn end_writes(&self) -> bool {
        let Some(parent) = &self.parent else { return true };
        parent.pending_writes.fetch_or(CLOSED, Ordering::AcqRel) & !CLOSED == 0
    }
}
