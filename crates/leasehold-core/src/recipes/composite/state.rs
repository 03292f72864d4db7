//! The state of a hold that needs m of n members.
//!
//! # Implementation
//!
//! 1. The lock is held as long as m members are held, each according to its own local deadline.
//!    These deadlines already allow for clock drift.
//! 2. Sort the members' deadlines from latest to earliest. At least m members are held until the
//!    m-th deadline, and fewer from then on, so **the lock's deadline is the m-th largest** and
//!    moves as the members are renewed. Redlock instead uses the smallest, measured from the
//!    acquisition. That is safe too, but it lets an extra or slow member shorten the hold.
//! 3. The deadline is not stored, because counting the held members is equivalent and never out of
//!    date.
//! 4. Losing the lock is permanent. Even if nobody noticed the loss, restoring a member must not
//!    revive the lock, because another client may have held it in between.
//! 5. A loss is never missed, because the count only increases in
//!    [`CompositeState::restore_member`], which first checks it under the mutex.
//! 6. The first check that notices the loss records it for everyone. The record is stored under the
//!    mutex before the tokens are cancelled, so every task that wakes up sees it.
//! 7. A waiter watches at least m members that were held when it checked. The count can only fall
//!    below m after one of their holds has ended, so the waiter does not need to wake up when a
//!    member is restored. The same reasoning applies to members whose deadline is still far off.
//! 8. Only the guard ends the hold with `Released`, and it does so before releasing the members.
//!    Any member released before then was released for a shutdown, so `Released` is never reported
//!    as the reason for a loss.
//! 9. Asking a member why its hold ended can cause its loss to be reported, at which point a
//!    tracing subscriber may read this hold. We therefore only read the deadlines while counting
//!    under the mutex, and describe the loss after unlocking. Any other call in the meantime also
//!    finds too few members, because an expired deadline stays expired, so it can neither restore a
//!    member nor record a release.
//! 10. A cancellation token cannot check the members itself, so the first call that asks for one
//!     starts a task on the [timer](crate::engine::driver), which does not depend on any driver.
//!     The task exits when the hold ends.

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

/// How a hold ended.
#[derive(Clone)]
pub(crate) struct End {
    pub(super) reason: LossReason,
    /// An error that describes the state of the members when the hold ended.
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
    /// The number of members needed to hold the lock (m).
    pub(super) required: usize,
    members: Mutex<Members>,
    /// The members' indices, sorted by label and name. The lock order also has the namespace.
    lookup_order: Vec<usize>,
    ended: CancellationToken,
    /// Cancelled along with `ended`, or when so many coordinators are shutting down that too few
    /// members would remain.
    stop: CancellationToken,
    timer: Driver,
    /// `true` once the task that cancels `stop` has been started.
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

        let mut lookup_order: Vec<_> = (0..members.len()).collect();
        lookup_order.sort_by_key(|index| members[*index].lookup_key());

        let members = Mutex::new(Members { members, end: None });
        let ended = CancellationToken::new();
        let stop = CancellationToken::new();
        Arc::new(Self {
            name,
            required,
            members,
            lookup_order,
            ended,
            stop,
            timer,
            is_watched: AtomicBool::new(false),
        })
    }

    pub(super) fn members(&self) -> Vec<CompositeMember> {
        self.members.lock().members.clone()
    }

    /// Returns the member with this label and name, if there is exactly one.
    pub(super) fn member(&self, label: &str, name: &str) -> Option<CompositeMember> {
        let locked = self.members.lock();
        let key_of = |index: &usize| locked.members[*index].lookup_key();
        let start = self.lookup_order.partition_point(|index| key_of(index) < (label, name));
        let end = self.lookup_order.partition_point(|index| key_of(index) <= (label, name));

        match self.lookup_order[start..end] {
            [index] => Some(locked.members[index].clone()),
            _ => None,
        }
    }

    /// Returns the members' latest holds that pass `filter`.
    pub(super) fn holds(&self, filter: impl Fn(&Held) -> bool) -> Vec<Held> {
        self.members().into_iter().filter_map(|member| member.hold).filter(filter).collect()
    }

    /// Ends the hold if too few members are held. Returns how it ended, if it has.
    pub(crate) fn check_members(&self) -> Option<End> {
        self.transition(None, |_| {})
    }

    /// Ends the hold with `reason`, unless it has already ended or been lost. Returns how it ended.
    pub(crate) fn end(&self, reason: LossReason) -> End {
        self.transition(Some(reason), |_| {}).expect("the hold has just been ended")
    }

    /// Adds a member's new hold. Returns `false` and adds nothing if the lock's hold has ended.
    pub(crate) fn restore_member(&self, index: usize, held: Held) -> bool {
        // Swap, so that the previous hold is dropped outside the mutex.
        let mut hold = Some(held);
        let end = self.transition(None, |members| std::mem::swap(&mut members[index].hold, &mut hold));
        end.is_none()
    }

    /// Asks the holder to stop, without ending the hold.
    pub(crate) fn request_stop(&self) {
        self.stop.cancel();
    }

    /// Returns the token that asks the holder to stop.
    pub(super) fn stop_token(self: &Arc<Self>) -> &CancellationToken {
        if self.is_watched.load(Ordering::Acquire) {
            return &self.stop;
        }

        // An earlier stop request or loss must be visible immediately. If two callers race, each
        // starts a task.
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

    /// Waits until the hold has ended and returns the loss.
    pub(super) async fn wait_ended(&self) -> Loss {
        loop {
            // Collect the holds first, so that if there are fewer than m, the check below detects
            // the loss.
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

    /// Counts the held members and applies `end` or `update` only if the lock is still held.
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

    /// Describes a hold that lost too many members, taking the reason from the first lost member.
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
