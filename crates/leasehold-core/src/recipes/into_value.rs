//! The values that the recipes store.

use std::borrow::Cow;

use bytes::{Bytes, BytesMut};

/// A value for a candidate, a group member, a [`Register`](crate::Register), or the result of a
/// [`Once`](crate::Once).
///
/// Text and bytes, owned or borrowed, are stored unchanged. `()` is stored as empty bytes. A typed
/// register takes its own type `T`. Implement the trait to encode a type of your own:
///
/// ```
/// # use leasehold_core::{Bytes, IntoValue};
/// struct Rows(u64);
///
/// impl IntoValue for Rows {
///     fn into_value(self) -> Bytes {
///         self.0.to_string().into()
///     }
/// }
/// ```
#[diagnostic::on_unimplemented(note = "a value is text, bytes or `()`; a typed register takes its own type")]
pub trait IntoValue<T = Bytes> {
    /// Returns the value to store.
    fn into_value(self) -> T;
}

impl<T> IntoValue<T> for T {
    fn into_value(self) -> T {
        self
    }
}

impl IntoValue for () {
    fn into_value(self) -> Bytes {
        Bytes::new()
    }
}

impl<B: AsRef<[u8]> + ?Sized> IntoValue for &B {
    fn into_value(self) -> Bytes {
        Bytes::copy_from_slice(self.as_ref())
    }
}

impl<const N: usize> IntoValue for [u8; N] {
    fn into_value(self) -> Bytes {
        Bytes::copy_from_slice(&self)
    }
}

impl IntoValue for Cow<'_, str> {
    fn into_value(self) -> Bytes {
        self.into_owned().into()
    }
}

// Coherence forbids an implementation for every `Into<Bytes>` beside the implementations above.
macro_rules! by_conversion {
    ($($value:ty),*) => {$(
        impl IntoValue for $value {
            fn into_value(self) -> Bytes {
                self.into()
            }
        }
    )*};
}

by_conversion!(BytesMut, String, Vec<u8>, Box<[u8]>);

impl<S: AsRef<str> + ?Sized> IntoValue<String> for &S {
    fn into_value(self) -> String {
        self.as_ref().to_owned()
    }
}
