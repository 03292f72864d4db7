//! The state of a hold that needs m of n members.
//!
//! # Implementation
//!
//! 1. The lock is held while m members are held, each by its own local deadline. Each deadline
//!    already allows for clock drift.
//! 2. Sort the members' deadlines from latest to earliest. At least m members are held until the
//!    m-th deadline, and fewer from then on. So **the lock's deadline is the m-th largest**, and
//!    moves with the members' renewals. Redlock uses the smallest, counted from the acquisition.
//!    This is safe, but an extra or slow member then shortens the hold.
//! 3. The deadline is not stored. Counting the held members is equivalent and never outdated.
//! 4. A loss is permanent. A restored member must not revive a lock after an unnoticed loss,
//!    because another client may have held the lock in between.
//! 5. The count rises only in [`CompositeState::restore_member`], which first checks the count
//!    under the mutex. So no loss is missed.
//! 6. The first check to notice the loss records the end for all. The end is stored under the mutex
//!    before the tokens are cancelled, so every woken task sees the end.
//! 7. A waiter watches at least m members that were held at its check. Fewer than m remain only
//!    after a watched member has ended, so the waiter need not wake for a restored member. The same
//!    applies to members with a distant deadline.
//! 8. Only the guard ends the hold with `Released`, and does so before releasing the members. An
//!    earlier release of a member served a shutdown, and is never the reason of a loss.
//! 9. Asking a member for its reason can report its loss, and a tracing subscriber may then read
//!    this hold. So the count under the mutex only reads the deadlines, and the loss is described
//!    outside the mutex. Meanwhile every call finds too few members too, because a passed deadline
//!    stays passed. So no member is restored, and no release is recorded.
//! 10. A token cannot check the members itself. So the first request for the token starts a task on
//!     the [timer](crate::engine::driver), which does not depend on a driver. The task ends with
//!     the hold.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::{FutureExt, select_all};
use tokio_util::sync::CancellationToken;

use super::member::CompositeMember;
use crate::contract::loss::{Loss, LossReason};
use crate::engine::driver::Driver;
use crate::engine::held::{Held, any_lost};
use crate::error::Error;
use crate::util::sync::Mutex;

/// The end of a hold.
#[derive(Clone)]
pub(crate) struct End {
    pub(super) reason: LossReason,
    /// The error that describes the members at the end.
    pub(super) error: Error,
}

struct Members {
    members: Vec<CompositeMember>,
    end: Option<End>,
}

/// The state shared by the guard, the clones of its hold and the lock's task.
pub(crate) struct CompositeState {
    /// The name of a quorum lock. A multi-lock has no name.
    name: Option<Arc<str>>,
    /// The number m.
    pub(super) required: usize,
    members: Mutex<Members>,
    ended: CancellationToken,
    /// Cancelled with `ended`, and when shutdowns would leave too few members.
    stop: CancellationToken,
    timer: Driver,
    /// `true` once `stop` has its task.
    is_watched: AtomicBool,
}

impl CompositeState {
    /// `members` is in lock order, and at least `required` members have been acquired.
    pub(crate) fn new(
        name: Option<Arc<str>>,
        required: usize,
        mut members: Vec<CompositeMember>,
        timer: Driver,
    ) -> Arc<Self> {
        let needs_all = required == members.len();
        for member in &mut members {
            member.is_required = needs_all;
        }

        let members = Mutex::new(Members { members, end: None });
        let ended = CancellationToken::new();
        let stop = CancellationToken::new();
        Arc::new(Self { name, required, members, ended, stop, timer, is_watched: AtomicBool::new(false) })
    }

    pub(super) fn members(&self) -> Vec<CompositeMember> {
        self.members.lock().members.clone()
    }

    /// Returns the members' latest holds that pass `filter`.
    pub(super) fn holds(&self, filter: impl Fn(&Held) -> bool) -> Vec<Held> {
        self.members().into_iter().filter_map(|member| member.hold).filter(filter).collect()
    }

    /// Ends the hold if too few members are held. Returns the end, if any.
    pub(crate) fn check_members(&self) -> Option<End> {
        self.transition(None, |_| {})
    }

    /// Ends the hold with `reason`, unless the hold has ended or is lost. Returns the recorded end.
    pub(crate) fn end(&self, reason: LossReason) -> End {
        self.transition(Some(reason), |_| {}).expect("the hold has just been ended")
    }

    /// Adds a member's new hold. Returns `false` and adds nothing if the lock's hold has ended.
    pub(crate) fn restore_member(&self, index: usize, held: Held) -> bool {
        // The swap drops the former hold outside the mutex.
        let mut hold = Some(held);
        let end = self.transition(None, |members| std::mem::swap(&mut members[index].hold, &mut hold));
        end.is_none()
    }

    /// Asks the work to stop, which does not end the hold.
    pub(crate) fn request_stop(&self) {
        self.stop.cancel();
    }

    /// Returns the token that asks the work to stop.
    pub(super) fn stop_token(self: &Arc<Self>) -> &CancellationToken {
        if self.is_watched.load(Ordering::Acquire) {
            return &self.stop;
        }

        // An earlier stop or loss must show at once. If two callers race, each starts a task.
        let mut watching = Box::pin(self.clone().stop_with_members());
        let has_stopped = watching.as_mut().now_or_never().is_some();
        if !has_stopped {
            self.timer.spawn(watching);
        }

        self.is_watched.store(true, Ordering::Release);
        &self.stop
    }

    /// Cancels `stop` when the hold ends, or a required member is asked to stop. Also cancels it if
    /// the future is dropped with its runtime.
    async fn stop_with_members(self: Arc<Self>) {
        let _stop = self.stop.drop_guard_ref();

        let required = self.members().into_iter().filter_map(|member| member.held());
        let stops: Vec<_> =
            required.map(|held| held.cancellation_token().cancelled_owned().boxed()).collect();
        let any_stopped = async {
            if stops.is_empty() {
                return pending().await;
            }
            select_all(stops).await;
        };

        tokio::select! {
            biased;
            _ = self.wait_ended() => {}
            () = any_stopped => {}
        }
    }

    /// Waits until the hold has ended, and returns the loss.
    pub(super) async fn wait_ended(&self) -> Loss {
        loop {
            // Read first: if fewer than m members are held here, the check finds the loss.
            let held = self.holds(Held::is_held);
            if let Some(end) = self.check_members() {
                return end.error.loss().cloned().unwrap_or_else(|| end.reason.into());
            }

            self.ended.run_until_cancelled(any_lost(held.iter())).await;
        }
    }

    /// Waits until the hold has ended, or fewer than m members will be held after `margin`.
    pub(super) async fn wait_expiring(&self, margin: Duration) {
        while self.check_members().is_none() {
            let lasting = self.holds(|held| !held.state().is_expiring(margin));
            if lasting.len() < self.required {
                return;
            }

            let warnings = lasting.iter().map(|held| held.state().wait_expiring(margin).boxed());
            self.ended.run_until_cancelled(select_all(warnings)).await;
        }
    }

    /// Adds the lock's name to an error.
    pub(super) fn add_context(&self, error: Error) -> Error {
        match &self.name {
            Some(name) => error.with_name(name.clone()),
            None => error,
        }
    }

    /// Counts the held members, and applies `end` or `update` only if the lock is still held.
    fn transition(
        &self,
        end: Option<LossReason>,
        update: impl FnOnce(&mut [CompositeMember]),
    ) -> Option<End> {
        let end = {
            let mut locked = self.members.lock();
            if locked.end.is_some() {
                return locked.end.clone();
            }

            let holds = locked.members.iter().filter_map(|member| member.hold.as_ref());
            let held_count = holds.filter(|held| held.state().is_held_unchecked()).count();
            let end = if held_count < self.required {
                let members = locked.members.clone();
                drop(locked);
                let loss = self.loss(&members);
                locked = self.members.lock();
                loss
            } else if let Some(reason) = end {
                End { reason, error: self.add_context(Error::lost("hold", reason)) }
            } else {
                update(&mut locked.members);
                return None;
            };

            locked.end.get_or_insert(end).clone()
        };

        // Cancel `stop` first, so a task woken by `ended` sees both tokens cancelled.
        self.stop.cancel();
        self.ended.cancel();
        Some(end)
    }

    /// Describes the loss of too many members. The first lost member gives the reason.
    fn loss(&self, members: &[CompositeMember]) -> End {
        let (first, held, reason) = (members.iter())
            .filter_map(|member| Some((member, member.hold.as_ref()?, member.loss_reason()?)))
            .min_by_key(|(_, _, reason)| *reason == LossReason::Released)
            .expect("the hold began with enough members");
        let reason = if reason == LossReason::Released { LossReason::ShutDown } else { reason };

        if first.is_required {
            return End { reason, error: held.state().error("hold", reason).with_member(first.label()) };
        }

        let missing: Vec<_> =
            members.iter().filter(|member| !member.is_held()).map(ToString::to_string).collect();
        let left = members.len() - missing.len();
        let all = members.len();
        let detail = format!("{left} of {all} members are left; {}", missing.join("; "));

        let error = Error::lost("hold", held.state().explain(reason)).with_detail(detail);
        End { reason, error: self.add_context(error) }
    }
}
