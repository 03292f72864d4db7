//! The in-memory backend of leasehold: the embedded default, and the twin of real services in tests.
//!
//! A [`MemoryService`] coordinates tasks and threads of one process with the same sessions, queues and registers that a
//! server would give. It needs no server and no configuration, and what it holds ends with the process.
//!
//! # What it promises
//!
//! - Mutual exclusion, order and expiry are exact: there is one service, one clock and no network.
//! - A queue is first come, first served. A change wakes exactly those who wait for it, and a handoff costs
//!   O(log n) in a queue of n.
//! - Fencing tokens rise as long as the service lives, also across queues that empty or are removed. They begin anew with the
//!   process, so a resource that outlives the process needs another backend, or an epoch that is raised at each start.
//!
//! # Tests of applications
//!
//! The same service shows an application what real ones do on a bad day. [`MemoryService::on_call`] lets a test decide
//! about each request: [refused](Fault::Refuse), [late](Fault::Delay), [lost](Fault::LoseRequest), applied with
//! the [reply lost](Fault::LoseReply), or [applied long after](Fault::DeliverLate) everybody gave it up. Sessions can be
//! [expired](MemoryService::expire_session), entries [removed](MemoryService::remove_entry), the whole service
//! [stopped](MemoryService::pause) and one coordinator's connection [cut](MemoryBackend::cut).
//!
//! On paused tokio time ([`MemoryService::with_tokio_time`]) such a test takes no time and goes the same way each
//! time:
//!
//! ```
//! # mod leasehold { pub use leasehold_core::*; pub use leasehold_memory as memory; }
//! use std::time::Duration;
//!
//! use leasehold::Coordinator;
//! use leasehold::memory::{Fault, MemoryService, Operation};
//! use tokio::runtime::Handle;
//! use tokio::time::Instant;
//!
//! # #[tokio::main(flavor = "current_thread", start_paused = true)]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let service = MemoryService::with_tokio_time();
//! service.on_call(|call| match call.operation {
//!     Operation::Enqueue => Fault::Delay(Duration::from_secs(3)),
//!     _ => Fault::None,
//! });
//!
//! let coordinator = Coordinator::builder(service.backend()).runtime(Handle::current()).connect().await?;
//! let start = Instant::now();
//! let guard = coordinator.mutex("cache/users").lock().await?;
//! assert!(start.elapsed() >= Duration::from_secs(3));
//! guard.release().await?;
//! # Ok(())
//! # }
//! ```

mod backend;
mod connection;
mod error;
mod queue;
mod scheme;
mod service;
mod session;

pub use backend::MemoryBackend;
pub use connection::fault::{Call, Fault, Operation};
pub use scheme::MemoryScheme;
pub use service::MemoryService;
pub use service::events::{EntryEvent, EntryEventKind, RemovalReason};
