//! A connection that only reads, and so works with a read-only role and on a full service.
//!
//! A backend implements [`Reader`], and calls [`open`] in
//! [`open_read_only`](crate::backend::LockBackend::open_read_only). This module makes a
//! [`Session`](crate::backend::Session) of the reader: waits poll, and every change fails with
//! [`ReadOnly`](crate::backend::BackendErrorKind::ReadOnly).

mod queue;
mod reader;
mod session;

pub use self::reader::Reader;
pub use self::session::open;
