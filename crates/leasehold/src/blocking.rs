//! A blocking API for programs without async. Needs the feature `blocking`.
//!
//! ```
//! use leasehold::blocking;
//! use std::time::Duration;
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let coordinator = blocking::connect("memory://")?;
//! coordinator.mutex("cache/users").with(|held| {
//!     println!("locked, with token {}", held.fencing_token());
//! })?; // an error if the lock was lost meanwhile
//!
//! let guard = coordinator.mutex("cache/users").try_lock_for(Duration::from_secs(3))?;
//! guard.with(|held| held.check_stop())??; // check before each step that needs the lock
//! coordinator.shutdown(Duration::from_secs(10))?;
//! # Ok(()) }
//! ```
//!
//! Names, guarantees and errors match the async types. Their notes on cancel safety apply only to
//! [`wait_for`]. Sessions are renewed on leasehold's own thread, so a blocked thread keeps its
//! locks.
//!
//! Unlike a future, a closure cannot be cancelled. [`Mutex::with`] reports a lost lock only after
//! the work has returned. Long work should regularly call
//! [`Held::check_stop`](crate::Held::check_stop).
//!
//! # Panics
//!
//! Like Tokio's `blocking_lock`, every method that waits panics when called from async Tokio code.
//! Blocking a runtime thread could cause a deadlock. Use the async types there, or
//! `tokio::task::spawn_blocking`. Dropping a guard and calling methods that do not wait are allowed
//! anywhere.
//!
//! If the coordinator has a custom [`runtime`](crate::CoordinatorBuilder::runtime), this runtime
//! must run on another thread while you wait.
//!
//! # Available types
//!
//! [`Mutex`], [`CohortMutex`], [`RwLock`], [`Semaphore`], [`MultiLock`], [`QuorumLock`],
//! [`Election`], [`Group`], [`Register`], [`Counter`], [`Barrier`], [`DoubleBarrier`],
//! [`CountDownLatch`], [`Once`], [`SingleFlight`] and [`Admin`], with their guards. The feature
//! `redis` adds `SingleKeyClient`. Streams become iterators, with `next_for` for a timeout. Values,
//! events, errors and [`fencing`](crate::fencing) are shared with the async API.
//!
//! # Methods without a blocking version
//!
//! [`wait`] blocks on a future of this crate: `wait(handle.as_async().method())`. [`wait_for`] adds
//! a timeout. These items have no blocking version:
//!
//! * [`Partition`](crate::group::Partition) gives each item a task, and so needs a Tokio runtime.
//!   Build a small runtime, and pass each item to a thread:
//!
//!   ```
//!   use leasehold::group::OwnedItem;
//!   use leasehold::{BoxError, blocking, tokio};
//!
//!   fn index(shard: OwnedItem) -> Result<(), BoxError> {
//!       loop {
//!           shard.check_stop()?;
//!           // One step of the work, under shard.fencing_token().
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
//! * [`Register::watch`](crate::Register::watch): call [`Register::changed`] in a loop.
//! * [`Coordinator::at`](crate::Coordinator::at): convert its handles, as in `Mutex::from(mutex)`.
//! * [`Coordinator::server_reports`](crate::Coordinator::server_reports),
//!   [`Admin::watch`](crate::admin::Admin::watch) and
//!   [`Admin::layout`](crate::admin::Admin::layout).
//! * `release` and `with` of a [shared guard](crate::SharedGuard), and the futures of
//!   [`Held`](crate::Held): `wait(held.lost())`.
//! * The traits [`Lock`](crate::Lock) and [`Guard`](crate::Guard): pass `as_async()` or
//!   `into_async()` to generic code.

mod admin;
mod barrier;
mod cohort;
mod coordinator;
mod counter;
mod double_barrier;
mod election;
mod group;
mod latch;
mod multi_lock;
mod mutex;
mod once;
mod quorum_lock;
mod register;
mod rw_lock;
mod schedule;
mod semaphore;
mod single_flight;
#[cfg(feature = "redis")]
mod single_key;
mod twin;
mod wait;
mod work_loop;

pub use admin::Admin;
pub use barrier::Barrier;
pub use cohort::{CohortMutex, CohortMutexGuard};
pub use coordinator::{Coordinator, connect, connect_lazy};
pub use counter::Counter;
pub use double_barrier::{DoubleBarrier, DoubleBarrierGuard};
pub use election::{Election, LeaderStream, Leadership};
pub use group::{Group, GroupEventStream, MemberStream, Membership, PersistentMembership};
pub use latch::CountDownLatch;
pub use multi_lock::{CompositeGuard, MultiLock};
pub use mutex::{Mutex, MutexGuard};
pub use once::Once;
pub use quorum_lock::QuorumLock;
pub use register::Register;
pub use rw_lock::{RwLock, RwLockReadGuard, RwLockWriteGuard};
pub use schedule::Schedule;
pub use semaphore::{Semaphore, SemaphorePermit};
pub use single_flight::SingleFlight;
#[cfg(feature = "redis")]
pub use single_key::{SingleKeyClient, SingleKeyGuard, SingleKeyLock};
pub use wait::{wait, wait_for};
