//! The in-memory backend of leasehold: the default backend, and a simulator of real services.
//!
//! A [`MemoryService`] coordinates the tasks and threads of a single process, with the same
//! sessions, queues and registers as a real service. It needs no server and no configuration. Its
//! data is lost when the process exits.
//!
//! # Guarantees
//!
//! - Mutual exclusion, order and expiry are exact, because there is a single clock and no network.
//! - Queues are first come, first served. A change wakes only the affected waiters. A handoff costs
//!   O(log n) in a queue of n entries.
//! - Fencing tokens increase for the lifetime of the service, even if a queue becomes empty or is
//!   removed. They restart with the process. For a resource that outlives the process, use another
//!   backend or raise the epoch at each start. Only a test can make tokens go back, with
//!   [`MemoryService::restore`].
//!
//! # Tests of applications
//!
//! The service can simulate the failures of a real service. With [`MemoryService::on_call`], a test
//! can [reject](Fault::Refuse), [delay](Fault::Delay) or [lose](Fault::LoseRequest) a request,
//! [lose the reply](Fault::LoseReply), or [apply the request](Fault::DeliverLate) after the caller
//! has given up. A test can also [expire](MemoryService::expire_session) a session,
//! [pause](MemoryService::pause) the service, or [cut](MemoryBackend::cut) a coordinator's
//! connection. The service can [forget its last writes](MemoryService::restore), and a connection
//! can [lose all notifications](MemoryBackend::drop_notifications).
//!
//! On paused Tokio time ([`MemoryService::for_test`]), such a test is instant and
//! deterministic:
//!
//! ```
//! # mod leasehold { pub use leasehold_core::*; pub use leasehold_memory as memory; }
//! use std::time::Duration;
//!
//! use leasehold::memory::{Fault, MemoryService, Operation};
//! use tokio::time::Instant;
//!
//! # #[tokio::main(flavor = "current_thread", start_paused = true)]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let (service, coordinator) = MemoryService::for_test().await;
//! service.on_call(|call| match call.operation {
//!     Operation::Enqueue => Fault::Delay(Duration::from_secs(3)),
//!     _ => Fault::None,
//! });
//!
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
mod reader;
mod scheme;
mod service;
mod session;

pub use backend::MemoryBackend;
pub use connection::fault::{Call, Fault, Operation};
pub use scheme::MemoryScheme;
pub use service::MemoryService;
pub use service::backup::Backup;
#[doc(hidden)]
pub use service::events::{EntryEvent, EntryEventKind, RemovalReason};
