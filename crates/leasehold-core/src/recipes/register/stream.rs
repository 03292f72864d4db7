//! The stream of a register's values.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::stream::{BoxStream, Stream, StreamExt};

use crate::contract::session::VersionedValue;
use crate::error::Error;

type Item<T> = Result<Option<VersionedValue<T>>, Error>;

/// A stream of a register's values. See [`Register::watch`](crate::Register::watch).
#[must_use = "a stream does nothing unless it is polled"]
pub struct RegisterStream<T = Bytes> {
    name: Arc<str>,
    values: BoxStream<'static, Item<T>>,
}

impl<T> RegisterStream<T> {
    pub(super) fn new(name: Arc<str>, values: impl Stream<Item = Item<T>> + Send + 'static) -> Self {
        Self { name, values: values.fuse().boxed() }
    }

    /// Returns the name of the register being watched.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Waits for the next value or deletion.
    ///
    /// Once the stream has yielded an error, this returns `None`.
    ///
    /// # Cancel safety
    /// No item is lost if the future is dropped.
    pub async fn next(&mut self) -> Option<Item<T>> {
        self.values.next().await
    }
}

impl<T> Stream for RegisterStream<T> {
    type Item = Item<T>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Item<T>>> {
        self.values.poll_next_unpin(context)
    }
}

impl<T> fmt::Debug for RegisterStream<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RegisterStream").field("name", &self.name).finish_non_exhaustive()
    }
}
