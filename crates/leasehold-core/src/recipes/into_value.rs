//! The values that the recipes store.

use std::borrow::Cow;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};

/// A value that can be published by a candidate or group member, written to a
/// [`Register`](crate::Register), or stored as the result of a [`Once`](crate::Once).
///
/// Text and bytes are stored as they are, whether owned or borrowed. A typed register,
/// `Register<T>`, takes a `T` instead. You can implement this trait to encode your own types:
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
///
/// `()` is not accepted as a value, so this mistake does not compile:
///
/// ```compile_fail,E0277
/// # async fn example(register: leasehold_core::Register, mut text: String) {
/// register.write(text.push('!')).await;
/// # }
/// ```
#[diagnostic::on_unimplemented(
    note = "pass text or bytes, such as `&*text` or `&bytes[..]`; a typed register takes its own type"
)]
pub trait IntoValue<T = Bytes> {
    /// Returns the value to store.
    fn into_value(self) -> T;
}

impl<T> IntoValue<T> for T {
    fn into_value(self) -> T {
        self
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

// A blanket implementation for `AsRef<[u8]>` would conflict with the implementations above.
macro_rules! by_copy {
    ($($value:ty),*) => {$(
        impl IntoValue for $value {
            fn into_value(self) -> Bytes {
                self[..].into_value()
            }
        }
    )*};
}

by_copy!(String, Box<str>, Arc<str>, Cow<'_, str>, Vec<u8>, Box<[u8]>, Arc<[u8]>, Cow<'_, [u8]>, BytesMut);

impl<S: AsRef<str> + ?Sized> IntoValue<String> for &S {
    fn into_value(self) -> String {
        self.as_ref().to_owned()
    }
}
