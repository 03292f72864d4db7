//! The results of jobs.

use bytes::Bytes;

use crate::recipes::into_value::IntoValue;

/// The result of the work of a [`Once`](crate::Once): any [value](IntoValue), or `()` for empty
/// bytes.
#[diagnostic::on_unimplemented(note = "a job returns `()`, text or bytes inside `Ok`")]
pub trait JobResult {
    /// Returns the bytes for [`Completion::result`](crate::once::Completion::result).
    fn into_bytes(self) -> Bytes;
}

// `()` is no value, because a slip such as `write(text.push('!'))` would then erase a register.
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
