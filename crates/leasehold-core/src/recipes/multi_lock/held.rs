//! The hold state of a multi-lock.
//!
//! # Implementation
//!
//! 1. The members' own states are authoritative. This module only stores the first noticed loss, so
//!    all callers report the same loss.
//! 2. Only [`MultiHeld::cancellation_token`] needs a notification. A task cancels this token as
//!    soon as the cancellation token of any member is cancelled. The token is also cancelled if the
//!    task is dropped with its runtime.

use std::fmt;
use std::future::Future;
use std::ops::Deref;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::{FutureExt, select_all};
use tokio_util::sync::CancellationToken;

use crate::client::coordinator::Coordinator;
use crate::contract::fencing_token::FencingToken;
use crate::contract::key_path::Namespace;
use crate::contract::session_deadline::LossReason;
use crate::engine::held::{Held, work_while_held};
use crate::error::Error;

/// A held member of a multi-lock. Dereferences to [`Held`].
#[derive(Debug, Clone)]
pub struct MemberHeld {
    label: Arc<str>,
    namespace: Namespace,
    held: Held,
}

impl MemberHeld {
    pub(super) fn new(label: Arc<str>, namespace: Namespace, held: Held) -> Self {
        Self { label, namespace, held }
    }

    /// Returns the member's label.
    pub fn label(&self) -> &str {
        &self.label
    }

    /// Returns the member's namespace.
    pub fn namespace(&self) -> &Namespace {
        &self.namespace
    }

    /// Returns a handle to the member's hold.
    pub fn held(&self) -> Held {
        self.held.clone()
    }
}

impl Deref for MemberHeld {
    type Target = Held;

    fn deref(&self) -> &Held {
        &self.held
    }
}

/// The member of a multi-lock that was lost first.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemberLost {
    /// The member's label.
    pub label: String,
    /// The member's namespace.
    pub namespace: Namespace,
    /// The member's lock name.
    pub name: String,
    /// The reason why the hold ended.
    pub reason: LossReason,
}

impl fmt::Display for MemberLost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "member {:?}, lock {:?}: {}", self.label, self.name, self.reason)
    }
}

/// A handle to the holds of all members of a [`MultiLock`](crate::MultiLock). Owned, `'static` and
/// cheap to clone.
///
/// Only the guard keeps the members locked. When any member's hold ends, the whole hold ends
/// permanently.
#[derive(Clone)]
pub struct MultiHeld {
    state: Arc<MultiHoldState>,
}

struct MultiHoldState {
    members: Box<[MemberHeld]>,
    loss: OnceLock<MemberLost>,
    stop: CancellationToken,
}

impl MultiHeld {
    /// `members` must be held. `coordinator` is the coordinator of any member.
    pub(super) fn new(members: Vec<MemberHeld>, coordinator: &Coordinator) -> Self {
        let stop = CancellationToken::new();
        let stops: Vec<_> = members
            .iter()
            .map(|member| member.state().stop_token().clone().cancelled_owned().boxed())
            .collect();
        let cancel_when_dropped = stop.clone().drop_guard();
        coordinator.engine().driver.spawn(async move {
            select_all(stops).await;
            drop(cancel_when_dropped);
        });
        Self { state: Arc::new(MultiHoldState { members: members.into(), loss: OnceLock::new(), stop }) }
    }

    /// Returns the members in lock order.
    pub fn members(&self) -> &[MemberHeld] {
        &self.state.members
    }

    /// Returns the member with this label and name. Returns `None` if there is no match, or several
    /// in different namespaces.
    pub fn member(&self, label: &str, name: &str) -> Option<&MemberHeld> {
        let mut found =
            self.members().iter().filter(|member| member.label() == label && member.name() == name);
        let first = found.next();
        if found.next().is_some() { None } else { first }
    }

    /// Returns the fencing token of a member. See [`MultiHeld::member`].
    pub fn token(&self, label: &str, name: &str) -> Option<FencingToken> {
        self.member(label, name).map(|member| member.fencing_token())
    }

    /// Returns the fencing tokens in the order of [`MultiHeld::members`]. Tokens of different
    /// members are not comparable.
    pub fn tokens(&self) -> Vec<FencingToken> {
        self.members().iter().map(|member| member.fencing_token()).collect()
    }

    /// Returns `true` if all members are held. See [`Held::is_held`] for the limits of this check.
    pub fn is_held(&self) -> bool {
        self.loss().is_none()
    }

    /// Returns the first lost member, if any.
    pub fn loss(&self) -> Option<&MemberLost> {
        if let Some(loss) = self.state.loss.get() {
            return Some(loss);
        }
        let ended = |member: &MemberHeld| member.state().end_reason().map(|reason| lost(member, reason));
        let loss = self.members().iter().find_map(ended)?;
        Some(self.state.loss.get_or_init(|| loss))
    }

    /// Waits until any member's hold ends, and returns the member and the reason.
    ///
    /// After a release by the guard, the result is [`LossReason::Released`] with an arbitrary
    /// member. All callers get the same result.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub fn lost(&self) -> impl Future<Output = MemberLost> + Send + 'static {
        let held = self.clone();
        async move {
            let ends = held.members().iter().map(|member| member.held.lost().boxed());
            let (reason, at, _) = select_all(ends).await;
            held.state.loss.get_or_init(|| lost(&held.members()[at], reason)).clone()
        }
    }

    /// Waits until any member's hold will end within `margin`, or has ended. See
    /// [`Held::expiring`].
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub fn expiring(&self, margin: Duration) -> impl Future<Output = ()> + Send + 'static {
        select_all(self.members().iter().map(|member| member.expiring(margin).boxed())).map(drop)
    }

    /// Returns a token that is cancelled when any member's hold ends or its coordinator starts to
    /// shut down. See [`Held::cancellation_token`].
    pub fn cancellation_token(&self) -> CancellationToken {
        self.members().iter().for_each(|member| member.note_token_taken());
        self.state.stop.clone()
    }

    /// Runs `work` while all members are held. Does not call `work` if a member is already lost.
    pub(super) async fn run_work<F, W>(&self, work: F) -> Result<W::Output, Error>
    where
        F: FnOnce(MultiHeld) -> W,
        W: Future,
    {
        self.while_held(async { work(self.clone()).await }).await
    }

    /// Runs `work` while all members are held, checking the deadlines before each poll. See
    /// [`Held::while_held`].
    ///
    /// # Errors
    /// [`ErrorKind::Lost`](crate::ErrorKind::Lost), naming the member, if a member was lost before
    /// `work` ended. `work` is dropped at its current await point. Requests already sent can still
    /// take effect, so fence them.
    ///
    /// # Cancel safety
    /// Dropping the future drops `work`.
    pub async fn while_held<F: Future>(&self, work: F) -> Result<F::Output, Error> {
        let worked = work_while_held(|| self.loss().cloned(), self.lost(), work).await;
        worked.map_err(|loss| self.error(&loss))
    }

    fn error(&self, loss: &MemberLost) -> Error {
        let is_it = |member: &&MemberHeld| {
            (member.label(), member.namespace(), member.name()) == (&loss.label, &loss.namespace, &loss.name)
        };
        let error = match self.members().iter().find(is_it) {
            Some(member) => member.state().error("hold", loss.reason),
            None => Error::lost("hold", loss.reason),
        };
        error.with_member(&loss.label)
    }
}

fn lost(member: &MemberHeld, reason: LossReason) -> MemberLost {
    let (label, name) = (member.label().to_owned(), member.name().to_owned());
    MemberLost { label, namespace: member.namespace.clone(), name, reason }
}

impl fmt::Debug for MultiHeld {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MultiHeld").field("members", &self.members()).field("loss", &self.loss()).finish()
    }
}
