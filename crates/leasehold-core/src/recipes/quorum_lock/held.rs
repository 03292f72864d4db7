//! The hold state of a quorum lock.
//!
//! # Implementation
//!
//! 1. The lock is held while a majority of members is held, each by its own local deadline. Each
//!    deadline already allows for clock drift.
//! 2. Let m be the size of a majority, and sort the members' deadlines from latest to earliest. At
//!    least m members are held until the m-th deadline, and fewer from then on. So **the lock's
//!    deadline is the m-th largest**, and moves with the members' renewals. Redlock uses the
//!    smallest, counted from the acquisition. This is safe, but an extra or slow member then
//!    shortens the hold.
//! 3. The deadline is not stored. Counting the held members is equivalent and never outdated.
//! 4. A loss is permanent. A restored member must not revive a lock after an unnoticed loss,
//!    because another client may have held the lock in between.
//! 5. The count rises only in [`QuorumHoldState::restore_member`], which first checks the majority
//!    under the mutex. So no loss is missed.
//! 6. The first check to notice the loss records it for all. Callers check, and so does the
//!    maintenance task after each member's end.
//! 7. [`QuorumHoldState::check_majority`] stores the end under the mutex before cancelling the
//!    tokens, so every woken task sees the end.

use std::fmt;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use tokio_util::sync::CancellationToken;

use crate::contract::session_deadline::LossReason;
use crate::engine::held::interruption::note_token_taken;
use crate::engine::held::{Held, work_while_held};
use crate::error::Error;
use crate::util::sync::Mutex;

/// The state of a member of a held [`QuorumLock`](crate::QuorumLock).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct QuorumMember {
    /// The member's label.
    pub label: String,
    /// `true` if the member is held.
    pub is_held: bool,
    /// The reason why the member's hold ended, if any.
    pub loss: Option<LossReason>,
}

impl fmt::Display for QuorumMember {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "member {:?}: ", self.label)?;
        match &self.loss {
            _ if self.is_held => f.write_str("held"),
            Some(reason) => reason.fmt(f),
            None => f.write_str("not taken"),
        }
    }
}

/// The end of a [`QuorumLock`](crate::QuorumLock)'s hold.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct QuorumLost {
    /// [`LossReason::Released`] after a release by the guard. Otherwise the reason of the first
    /// lost member in label order.
    pub reason: LossReason,
    /// The state of all members when the hold ended.
    pub members: Vec<QuorumMember>,
}

impl fmt::Display for QuorumLost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.reason == LossReason::Released {
            return self.reason.fmt(f);
        }
        let held = self.members.iter().filter(|member| member.is_held).count();
        write!(f, "{held} of {} members are left", self.members.len())?;
        for member in self.members.iter().filter(|member| !member.is_held) {
            write!(f, "; {member}")?;
        }
        Ok(())
    }
}

/// A member's latest hold, which may have ended.
struct MemberSlot {
    label: Arc<str>,
    held: Option<Held>,
}

impl MemberSlot {
    fn loss(&self) -> Option<LossReason> {
        self.held.as_ref()?.state().end_reason()
    }

    fn is_held(&self) -> bool {
        self.held.is_some() && self.loss().is_none()
    }

    fn member(&self) -> QuorumMember {
        // Read once, so `is_held` and `loss` agree.
        let loss = self.loss();
        QuorumMember { label: self.label.to_string(), is_held: self.held.is_some() && loss.is_none(), loss }
    }
}

struct MemberSlots {
    slots: Box<[MemberSlot]>,
    end: Option<QuorumLost>,
}

/// The state shared by the guard, the clones of [`QuorumHeld`] and the maintenance task.
pub(super) struct QuorumHoldState {
    name: Arc<str>,
    majority: usize,
    slots: Mutex<MemberSlots>,
    ended: CancellationToken,
    /// Cancelled with `ended`, and when shutdowns would leave too few members.
    stop: CancellationToken,
}

impl QuorumHoldState {
    /// `slots` has each member's label and optional hold, in label order.
    pub(super) fn new(
        name: Arc<str>,
        majority: usize,
        slots: impl Iterator<Item = (Arc<str>, Option<Held>)>,
    ) -> Self {
        let slots = slots.map(|(label, held)| MemberSlot { label, held }).collect();
        let ended = CancellationToken::new();
        let stop = CancellationToken::new();
        Self { name, majority, slots: Mutex::new(MemberSlots { slots, end: None }), ended, stop }
    }

    /// Ends the hold if the majority is lost. Returns the end, if any.
    pub(super) fn check_majority(&self) -> Option<QuorumLost> {
        self.transition(None, |_| {})
    }

    /// Ends the hold with `reason` unless already ended. Returns the recorded end.
    pub(super) fn end(&self, reason: LossReason) -> QuorumLost {
        self.transition(Some(reason), |_| {}).expect("the hold has just been ended")
    }

    /// Adds a member's new hold. Returns `false` and adds nothing if the lock's hold has ended.
    pub(super) fn restore_member(&self, index: usize, held: Held) -> bool {
        self.transition(None, |slots| slots[index].held = Some(held)).is_none()
    }

    /// Checks the majority, and applies `end` or `update` only if the lock is still held.
    fn transition(
        &self,
        end: Option<LossReason>,
        update: impl FnOnce(&mut [MemberSlot]),
    ) -> Option<QuorumLost> {
        let lost = {
            let mut locked = self.slots.lock();
            if let Some(lost) = &locked.end {
                return Some(lost.clone());
            }
            let has_majority = locked.slots.iter().filter(|slot| slot.is_held()).count() >= self.majority;
            if has_majority && end.is_none() {
                update(&mut locked.slots);
                return None;
            }
            let members: Vec<_> = locked.slots.iter().map(MemberSlot::member).collect();
            let reason = match end {
                Some(reason) if has_majority => reason,
                // The hold began with a majority, so a member must be lost.
                _ => members.iter().find_map(|member| member.loss).unwrap_or(LossReason::DriverGone),
            };
            locked.end.insert(QuorumLost { reason, members }).clone()
        };
        // Cancel `stop` first, so a task woken by `ended` sees both tokens cancelled.
        self.stop.cancel();
        self.ended.cancel();
        Some(lost)
    }

    /// Asks the work to stop. The hold continues.
    pub(super) fn request_stop(&self) {
        self.stop.cancel();
    }

    pub(super) fn name(&self) -> &Arc<str> {
        &self.name
    }

    pub(super) fn error(&self, operation: &'static str, lost: &QuorumLost) -> Error {
        Error::lost(operation, lost.reason).with_detail(lost.to_string()).with_name(self.name.clone())
    }
}

/// A handle to the hold of a [`QuorumLock`](crate::QuorumLock). Owned, `'static` and cheap to
/// clone.
///
/// Only the guard keeps the members locked. Once fewer than a majority are held, the hold ends
/// permanently.
///
/// There is no fencing token; see [`QuorumLock`](crate::QuorumLock#guarantees-and-limits).
#[derive(Clone)]
pub struct QuorumHeld {
    state: Arc<QuorumHoldState>,
}

impl QuorumHeld {
    pub(super) fn new(state: Arc<QuorumHoldState>) -> Self {
        Self { state }
    }

    pub(super) fn state(&self) -> &Arc<QuorumHoldState> {
        &self.state
    }

    /// Returns the name of the lock.
    pub fn name(&self) -> &str {
        &self.state.name
    }

    /// Returns the current state of each member, in label order. A member not held is usually being
    /// acquired again; see [`QuorumLock`](crate::QuorumLock#losing-members).
    pub fn members(&self) -> Vec<QuorumMember> {
        self.state.slots.lock().slots.iter().map(MemberSlot::member).collect()
    }

    /// Returns `true` if a majority of members is held, each by its local deadline. See
    /// [`Held::is_held`] for the limits of this check.
    pub fn is_held(&self) -> bool {
        self.loss().is_none()
    }

    /// Returns the loss or release that ended the hold, if any.
    pub fn loss(&self) -> Option<QuorumLost> {
        self.state.check_majority()
    }

    /// Returns how long a majority stays held without further renewals, by the members' local
    /// deadlines. Renewals extend this time. Returns zero if the lock is not held.
    pub fn remaining(&self) -> Duration {
        if !self.is_held() {
            return Duration::ZERO;
        }
        let locked = self.state.slots.lock();
        let mut remaining: Vec<_> =
            locked.slots.iter().filter_map(|slot| Some(slot.held.as_ref()?.state().remaining())).collect();
        remaining.sort_unstable_by(|a, b| b.cmp(a));
        remaining.get(self.state.majority - 1).copied().unwrap_or_default()
    }

    /// Waits until fewer than a majority are held, and returns the state of each member.
    ///
    /// After a release by the guard, the reason is [`LossReason::Released`]. All callers get the
    /// same result.
    ///
    /// The members' deadlines are watched by their drivers; see [`Held::lost`].
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub fn lost(&self) -> impl Future<Output = QuorumLost> + Send + 'static {
        let state = self.state.clone();
        async move {
            state.ended.cancelled().await;
            // The hold has ended, so this only returns the recorded end.
            state.end(LossReason::DriverGone)
        }
    }

    /// Returns a token that is cancelled when the lock is lost or released, or when coordinator
    /// shutdowns would leave no majority. See [`Held::cancellation_token`].
    pub fn cancellation_token(&self) -> CancellationToken {
        note_token_taken();
        self.state.stop.clone()
    }

    /// Runs `work` while a majority is held. Does not call `work` if the lock is already lost.
    pub(super) async fn run_work<F, W>(&self, work: F) -> Result<W::Output, Error>
    where
        F: FnOnce(QuorumHeld) -> W,
        W: Future,
    {
        self.while_held(async { work(self.clone()).await }).await
    }

    /// Runs `work` while a majority is held, checking the deadlines before each poll. See
    /// [`Held::while_held`].
    ///
    /// # Errors
    /// [`ErrorKind::Lost`](crate::ErrorKind::Lost), with the members' states, if the lock was lost
    /// before `work` ended. `work` is dropped at its current await point. Requests already sent can
    /// still take effect.
    ///
    /// # Cancel safety
    /// Dropping the future drops `work`.
    pub async fn while_held<F: Future>(&self, work: F) -> Result<F::Output, Error> {
        let worked = work_while_held(|| self.loss(), self.lost(), work).await;
        worked.map_err(|lost| self.state.error("hold", &lost))
    }
}

impl fmt::Debug for QuorumHeld {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("QuorumHeld")
            .field("name", &self.name())
            .field("members", &self.members())
            .field("loss", &self.loss())
            .finish()
    }
}
