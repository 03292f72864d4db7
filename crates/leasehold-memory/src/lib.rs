//! The in-memory backend of leasehold: the default backend, and a simulator of real services.
//!
//! A [`MemoryService`] coordinates the tasks and threads of a single process, with the same
//! sessions, queues and registers as a real service. It needs no server and no configuration. Its
//! data is lost when the process exits.
//!
//! The page `leasehold::guide::testing` has the URL, and lists the failures that a test can
//! simulate. For example, [`MemoryService::on_call`] injects a [`Fault`] into a request:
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
