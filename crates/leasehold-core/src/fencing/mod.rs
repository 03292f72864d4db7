//! Fencing: rejecting requests from a holder that has lost its lock.
//!
//! A process can be paused just after checking its lock, and then go ahead with a write long after
//! the lock has expired. No lease-based lock can prevent this; only the resource itself can reject
//! the write. That is why each time you acquire a lock you get a
//! [`FencingToken`](crate::FencingToken), which is higher than all earlier tokens for the same lock
//! name. The holder sends its token with each request, and the resource remembers the highest token
//! it has seen (the *mark*) and rejects anything lower.
//!
//! [`Fence`] implements this check, and [`FencedRegister`] uses it to protect an in-memory value.
//! The sections below show how to fence a database, an object store or an HTTP service. If your
//! data lives in the same etcd or ZooKeeper cluster as the lock, see [`EtcdCondition`] and
//! [`ZooKeeperCondition`].
//!
//! # From first touch
//!
//! A resource doesn't know that the previous holder's token is stale until it receives a request
//! from the new holder. That request is called the *first touch*. For this reason, **every** access
//! must carry the token, and reads must raise the mark just as writes do. If only writes carry
//! tokens, you can still lose an update:
//!
//! | | old holder, token 1 | new holder, token 2 | mark, reads unchecked | mark, reads checked |
//! |---|---|---|---|---|
//! | 1 | reads 10, is paused | | – | 1 |
//! | 2 | | reads 10 | – | **2** |
//! | 3 | resumes, writes 11 | | 1: accepted | 2: **rejected** |
//! | 4 | | writes 11 | 2: an increment is lost | 2 |
//!
//! Any writes that the old holder makes *before* the first touch are accepted, but they are
//! harmless because the new holder sees them. A new holder must therefore access each resource with
//! its token before relying on that resource's state.
//!
//! A fence orders accesses to a *single* resource under a *single* lock, and it is only as durable
//! as its storage. See `leasehold::guide::fencing` for a list of common mistakes.
//!
//! # Shared holders
//!
//! Because several readers can hold a read-write lock at once, the resource needs two marks. With
//! only one mark, an access by the reader with token 6 would shut out the reader with token 5,
//! which still holds the lock. See [`Fence`] for the rules.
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
