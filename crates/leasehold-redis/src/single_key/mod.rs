//! A lock stored in a single key, shared with Python programs that use redis-py's `Lock`.
//!
//! # Implementation
//!
//! There is no session and no queue. The key *is* the lock, and its value is the holder's token.
//! These rules replace the engine's rules:
//!
//! 1. An [acquisition](acquisition) is a task on the library's own thread. It polls the key, with a
//!    new token per attempt ([`KeyOwner`](owner::KeyOwner)).
//! 2. If a reply is lost, a detached task removes the key with that attempt's token. The next
//!    attempt may take the key over first.
//! 3. The acquisition's task then runs the [hold](hold_task): it renews the key, and removes it on
//!    release.
//! 4. The guard and the task share only a channel and a
//!    [`LivenessCell`](leasehold_core::backend::LivenessCell). The cell records whichever comes
//!    first: `Released` from the guard, a loss detected by a renewal, or the deadline. The timer
//!    thread [enforces the deadline](deadlines).
//! 5. Every script compares the token before changing an existing key, so another holder's key is
//!    never changed.

mod acquisition;
mod client;
mod deadlines;
mod guard;
mod held;
mod hold_task;
mod holder;
mod lock;
mod owner;

pub use client::{SingleKeyClient, SingleKeyClientBuilder};
pub use guard::SingleKeyGuard;
pub use held::SingleKeyHeld;
pub use holder::SingleKeyHolder;
pub use lock::SingleKeyLock;
