//! The hold and guard for locks that need m out of n members: all of them for a multi-lock, or a
//! majority for a quorum lock.

pub(super) mod guard;
pub(super) mod held;
pub(super) mod member;
pub(super) mod state;

pub use self::guard::CompositeGuard;
pub use self::held::CompositeHeld;
pub use self::member::CompositeMember;
