//! The in-memory backend for leasehold. This backend is enabled by default and can simulate a real
//! service in tests.
//!
//! A [`MemoryService`] coordinates tasks and threads within a single process, using the same
//! sessions, queues and registers as a real service. There is no server to run and nothing to
//! configure, but all data is lost when the process exits.
//!
//! See `leasehold::guide::testing` for the URL format and the failures you can simulate. For
//! example, you can use [`MemoryService::on_call`] to inject a [`Fault`] into a request:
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
