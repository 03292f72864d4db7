//! The values that a job can return.

use bytes::Bytes;

use crate::recipes::into_value::IntoValue;

/// A type that a [`Once`](crate::Once) job can return: anything that implements [`IntoValue`], or
/// `()` for an empty result.
#[diagnostic::on_unimplemented(note = "a job returns `()`, text or bytes inside `Ok`")]
pub trait JobResult {
    /// Returns the bytes for [`Completion::result`](crate::once::Completion::result).
    fn into_bytes(self) -> Bytes;
}

// `()` doesn't implement `IntoValue`, because a slip such as `write(text.push('!'))` would then
// erase a register.
impl JobResult for () {
    fn into_bytes(self) -> Bytes {
        Bytes::new()
    }
}

impl<V: IntoValue> JobResult for V {
    fn into_bytes(self) -> Bytes {
        self.into_value()
    }
}
