//! Read-only connections, which work even with a read-only role or a service that is out of space.
//!
//! To support them, implement [`Reader`] and call [`open`] from
//! [`open_read_only`](crate::backend::LockBackend::open_read_only). `open` wraps your reader in a
//! [`Session`](crate::backend::Session) that rejects every change with
//! [`ReadOnly`](crate::backend::BackendErrorKind::ReadOnly). By default, it waits by polling.

mod queue;
mod reader;
mod session;

pub use self::reader::Reader;
pub use self::session::open;
