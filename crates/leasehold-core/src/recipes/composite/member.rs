//! A member of a composite hold.

use std::fmt;
use std::sync::Arc;

use crate::contract::fencing_token::FencingToken;
use crate::contract::key_path::Namespace;
use crate::contract::loss::LossReason;
use crate::engine::held::Held;
use crate::recipes::mutex::Mutex;
use crate::util::escape::quoted;

/// One of the locks that make up a [`CompositeHeld`](crate::composite::CompositeHeld).
///
/// A `CompositeMember` tracks a single acquisition of its lock: the most recent one at the time the
/// value was created. If a quorum lock loses the member and reacquires it, call
/// [`members`](crate::composite::CompositeHeld::members) again to get an up-to-date value.
#[derive(Clone)]
pub struct CompositeMember {
    label: Arc<str>,
    namespace: Namespace,
    name: Arc<str>,
    /// `None` if the member has not been acquired yet.
    pub(super) hold: Option<Held>,
    /// `true` if the whole hold needs this member, so the member's token fences the whole hold.
    pub(super) is_required: bool,
}

impl CompositeMember {
    pub(crate) fn new(label: Arc<str>, mutex: &Mutex, hold: Option<Held>) -> Self {
        let key = mutex.key();
        let namespace = key.coordinator().namespace().clone();
        let name = key.name().clone();
        Self { label, namespace, name, hold, is_required: false }
    }

    pub(super) fn lookup_key(&self) -> (&str, &str) {
        (&self.label, &self.name)
    }

    /// Returns the member's label.
    pub fn label(&self) -> &str {
        &self.label
    }

    /// Returns the member's namespace.
    pub fn namespace(&self) -> &Namespace {
        &self.namespace
    }

    /// Returns the member's lock name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns `true` if the member is held. See [`Held::is_held`] for the limits of this check.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.hold.as_ref().is_some_and(Held::is_held)
    }

    /// Returns the reason why the member is no longer held, or `None` if it is still held or has
    /// not been acquired yet.
    pub fn loss_reason(&self) -> Option<LossReason> {
        self.hold.as_ref()?.state().end_reason()
    }

    /// Returns the [`Held`] for a member of a multi-lock.
    ///
    /// The handle is useful for operations such as [guarded writes](crate::Register::write_held).
    /// For a quorum lock, this method returns `None`. Holding a single member does not protect
    /// anything, because the next holder may reach a majority without it.
    pub fn held(&self) -> Option<Held> {
        if self.is_required { self.hold.clone() } else { None }
    }

    /// Returns the fencing token for a member of a multi-lock.
    ///
    /// Tokens from different members cannot be compared. Like [`CompositeMember::held`], this
    /// returns `None` for a quorum lock.
    pub fn fencing_token(&self) -> Option<FencingToken> {
        self.held().map(|held| held.fencing_token())
    }
}

impl fmt::Display for CompositeMember {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "member {}: ", quoted(&self.label))?;
        match (&self.hold, self.loss_reason()) {
            (Some(hold), Some(reason)) => hold.state().explain(reason).fmt(f),
            (Some(_), None) => f.write_str("held"),
            (None, _) => f.write_str("not taken"),
        }
    }
}

impl fmt::Debug for CompositeMember {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CompositeMember")
            .field("label", &self.label)
            .field("name", &self.name)
            .field("is_held", &self.is_held())
            .field("loss_reason", &self.loss_reason())
            .finish_non_exhaustive()
    }
}
