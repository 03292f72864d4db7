//! A blocking API for synchronous programs.
//!
//! This module requires the `blocking` feature.
//!
//! ```
//! use leasehold::blocking;
//! use std::time::Duration;
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let coordinator = blocking::connect("memory://")?;
//! coordinator.mutex("cache/users").with(|held| {
//!     println!("locked, with token {}", held.fencing_token());
//! })?; // returns an error if the lock was lost
//!
//! let guard = coordinator.mutex("cache/users").try_lock_for(Duration::from_secs(3))?;
//! guard.with(|held| held.check_stop())??; // check before each step that needs the lock
//! coordinator.shutdown(Duration::from_secs(10))?;
//! # Ok(()) }
//! ```
//!
//! The types here have the same names, guarantees and errors as their async counterparts. You can
//! ignore the notes on cancel safety unless you use [`wait_for`]. leasehold renews sessions on its
//! own thread, so your thread keeps its locks even while it is blocked.
//!
//! Unlike a future, a closure cannot be cancelled, which means that [`Mutex::with`] can't report a
//! lost lock until your closure returns. If the closure runs for a long time, it should call
//! [`Held::check_stop`](crate::Held::check_stop) regularly.
//!
//! # Panics
//!
//! Like Tokio's `blocking_lock`, every method that waits panics when called from async Tokio code,
//! because blocking a runtime thread could cause a deadlock. In async code, use the async types or
//! `tokio::task::spawn_blocking`. Dropping a guard is safe in any context, and so is calling a
//! method that doesn't wait.
//!
//! If you give the coordinator a custom [`runtime`](crate::CoordinatorBuilder::runtime), that
//! runtime must keep running on another thread while you wait.
//!
//! # Available types
//!
//! There are blocking versions of [`Mutex`], [`CohortMutex`], [`RwLock`], [`Semaphore`],
//! [`MultiLock`], [`QuorumLock`], [`Election`], [`Group`], [`Register`], [`Registers`],
//! [`Counter`], [`Barrier`], [`DoubleBarrier`], [`CountDownLatch`], [`Once`], [`Schedule`],
//! [`SingleFlight`] and [`Admin`], and of their guards. The `redis` feature adds `SingleKeyClient`.
//! Streams become iterators, which also have a `next_for` method that takes a timeout. Values,
//! events, errors and [`fencing`](crate::fencing) are shared with the async API.
//!
//! # Methods without a blocking version
//!
//! You can block on this crate's futures with [`wait`], as in `wait(handle.as_async().method())`,
//! or with [`wait_for`] if you need a timeout. The following items have no blocking version:
//!
//! * [`Partition`](crate::group::Partition) spawns a task for each item, so it needs a Tokio
//!   runtime. Build a small runtime and hand each item to a thread:
//!
//!   ```
//!   use leasehold::group::OwnedItem;
//!   use leasehold::{BoxError, blocking, tokio};
//!
//!   fn index(shard: OwnedItem) -> Result<(), BoxError> {
//!       loop {
//!           shard.check_stop()?;
//!           // Do one step of the work, fenced with shard.fencing_token().
//!   #       std::thread::yield_now();
//!       }
//!   }
//!
//!   # fn main() -> Result<(), BoxError> {
//!   let coordinator = blocking::connect("memory://")?;
//!   let partition = coordinator.group("indexers").as_async().partition(["shard-0", "shard-1"])?;
//!   let shutdown = async { tokio::time::sleep(std::time::Duration::from_millis(100)).await };
//!
//!   let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
//!   runtime.block_on(partition.run(shutdown, async |shard| {
//!       // Keeps the item until the thread is done.
//!       tokio::task::spawn_blocking(move || index(shard)).await?
//!   }))?;
//!   # Ok(()) }
//!   ```
//!
//! * [`Register::watch`](crate::Register::watch): call [`Register::changed`] in a loop instead.
//! * [`Coordinator::at`](crate::Coordinator::at): use it to create an async handle, then convert
//!   that handle to a blocking one, as in `Mutex::from(mutex)`.
//! * [`Coordinator::server_reports`](crate::Coordinator::server_reports),
//!   [`Admin::watch`](crate::admin::Admin::watch) and
//!   [`Admin::layout`](crate::admin::Admin::layout).
//! * The `release` and `with` methods on a [shared guard](crate::SharedGuard), and the futures
//!   returned by [`Held`](crate::Held): block on them, as in `wait(held.lost())`.
//! * The [`Lock`](crate::Lock) and [`Guard`](crate::Guard) traits: pass the result of `as_async()`
//!   or `into_async()` to generic code.

mod admin;
mod barrier;
mod cohort;
mod coordinator;
mod counter;
mod double_barrier;
mod election;
mod group;
mod latch;
mod macros;
mod multi_lock;
mod mutex;
mod once;
mod quorum_lock;
mod register;
mod registers;
mod rw_lock;
mod schedule;
mod semaphore;
mod single_flight;
#[cfg(feature = "redis")]
mod single_key;
mod wait;
mod work_loop;

pub use admin::Admin;
pub use barrier::Barrier;
pub use cohort::{CohortMutex, CohortMutexGuard};
pub use coordinator::{Coordinator, connect, connect_lazy};
pub use counter::Counter;
pub use double_barrier::{DoubleBarrier, DoubleBarrierGuard};
pub use election::{Election, LeaderStream, Leadership};
pub use group::{AssignmentStream, Group, GroupEventStream, MemberStream, Membership, PersistentMembership};
pub use latch::CountDownLatch;
pub use multi_lock::{CompositeGuard, MultiLock};
pub use mutex::{Mutex, MutexGuard};
pub use once::Once;
pub use quorum_lock::QuorumLock;
pub use register::Register;
pub use registers::{RegisterMapStream, Registers};
pub use rw_lock::{RwLock, RwLockReadGuard, RwLockWriteGuard};
pub use schedule::Schedule;
pub use semaphore::{Semaphore, SemaphorePermit};
pub use single_flight::SingleFlight;
#[cfg(feature = "redis")]
pub use single_key::{SingleKeyClient, SingleKeyGuard, SingleKeyLock};
pub use wait::{wait, wait_for};
