//! The results of jobs.

use bytes::{Bytes, BytesMut};

/// A value that the work of a [`Once`](crate::Once) can return as its result.
///
/// A job without a result returns `()`, which is recorded as empty bytes. Text and bytes are
/// recorded unchanged. Implement the trait to encode a type of your own:
///
/// ```
/// # use bytes::Bytes;
/// # use leasehold_core::once::JobResult;
/// struct Rows(u64);
///
/// impl JobResult for Rows {
///     fn into_bytes(self) -> Bytes {
///         self.0.to_string().into()
///     }
/// }
/// assert_eq!(Rows(42).into_bytes(), "42");
/// ```
#[diagnostic::on_unimplemented(note = "a job returns `()`, text or bytes inside `Ok`")]
pub trait JobResult {
    /// Returns the bytes for [`Completion::result`](crate::once::Completion::result).
    fn into_bytes(self) -> Bytes;
}

impl JobResult for () {
    fn into_bytes(self) -> Bytes {
        Bytes::new()
    }
}

// Coherence forbids an implementation for every `Into<Bytes>` beside the implementation for `()`.
macro_rules! by_conversion {
    ($($result:ty),*) => {$(
        impl JobResult for $result {
            fn into_bytes(self) -> Bytes {
                self.into()
            }
        }
    )*};
}

by_conversion!(Bytes, BytesMut, String, Vec<u8>, Box<[u8]>);

impl<T: AsRef<[u8]> + ?Sized> JobResult for &T {
    fn into_bytes(self) -> Bytes {
        Bytes::copy_from_slice(self.as_ref())
    }
}
