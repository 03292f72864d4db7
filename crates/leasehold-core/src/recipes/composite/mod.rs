//! The hold and the guard of "m of n members". A multi-lock needs all members, and a quorum lock
//! needs a majority.

pub(super) mod guard;
pub(super) mod held;
pub(super) mod member;
pub(super) mod state;

pub use self::guard::CompositeGuard;
pub use self::held::CompositeHeld;
pub use self::member::CompositeMember;
