//! Fencing: rejecting requests from a holder that has lost its lock.
//!
//! A process can be paused right after checking its lock, and write when it resumes. No lease-based
//! lock can prevent this; only the resource can reject the write. Every grant therefore has a
//! [`FencingToken`](crate::FencingToken), higher than the tokens of all earlier grants of the same
//! name. The holder sends the token with each request. The resource stores the highest token seen
//! (the *mark*) and rejects lower tokens.
//!
//! [`Fence`] implements this check. [`FencedRegister`] is an in-memory value protected by a fence.
//! The sections below cover databases, object stores and HTTP services. For data in the lock's own
//! etcd or ZooKeeper, see [`EtcdCondition`] and [`ZooKeeperCondition`].
//!
//! # From first touch
//!
//! A resource cannot reject the old token before the new holder's first access (its *first touch*).
//! So **every** access must carry the token, and a read must raise the mark like a write. If only
//! writes carry tokens, an update can still be lost:
//!
//! | | old holder, token 1 | new holder, token 2 | mark, reads unchecked | mark, reads checked |
//! |---|---|---|---|---|
//! | 1 | reads 10, is paused | | – | 1 |
//! | 2 | | reads 10 | – | **2** |
//! | 3 | resumes, writes 11 | | 1: accepted | 2: **rejected** |
//! | 4 | | writes 11 | 2: an increment is lost | 2 |
//!
//! The old holder's writes *before* the first touch are accepted. They are harmless, because the
//! new holder sees them. A holder must touch every resource before relying on it.
//!
//! A fence orders the accesses to a *single* resource under a *single* lock, and is only as durable
//! as its storage. The page `leasehold::guide::fencing` lists the common mistakes.
//!
//! # Shared holders
//!
//! Readers hold a read-write lock concurrently, so the resource needs two marks. A single mark
//! would reject the valid reader 5 after an access by reader 6. See [`Fence`].
//!
#![doc = include_str!("links.txt")]
#![doc = include_str!("postgres.md")]
//!
#![doc = include_str!("sql.md")]
//!
#![doc = include_str!("object_store.md")]
//!
#![doc = include_str!("http.md")]

mod fence;
mod register;

pub use fence::{Fence, ParseFenceError, StaleToken};
pub use register::FencedRegister;

pub use crate::contract::fencing_token::ParseTokenError;
pub use crate::contract::hold_condition::{EtcdCondition, ZooKeeperCondition};
