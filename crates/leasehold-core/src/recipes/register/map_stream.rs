//! The stream of changes to the registers under a prefix.
//!
//! A [follower](crate::client::register::follower) collects the changes. They are decoded by
//! whoever polls the stream, so the application's code never runs on the driver.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::stream::{Stream, StreamExt};

use super::prefix::{RegisterMap, Registers};
use crate::client::register::follower::Follower;
use crate::client::register::mirror::Change;
use crate::contract::session::VersionedValue;
use crate::error::Error;

/// A change to a register, with the register's full name.
#[derive(Debug, Clone)]
pub enum RegisterEvent<T = Bytes> {
    /// The register was created or written.
    Put(String, VersionedValue<T>),
    /// The register was deleted.
    Deleted(String),
    /// The register exists, but it is corrupt, has another type or may not be read.
    Unreadable(String, Error),
}

/// A stream of changes to the registers under a prefix. See [`Registers::watch`].
#[must_use = "a stream does nothing unless it is polled"]
pub struct RegisterMapStream<T = Bytes> {
    follower: Follower,
    registers: Registers<T>,
    current: RegisterMap<T>,
}

impl<T: Clone> RegisterMapStream<T> {
    pub(super) fn new(registers: Registers<T>, follower: Follower) -> Self {
        Self { follower, registers, current: RegisterMap::new() }
    }

    /// Returns the prefix being watched.
    pub fn prefix(&self) -> &str {
        self.registers.prefix()
    }

    /// Returns the registers as of the last batch that the stream yielded. The map is empty before
    /// the first batch.
    pub fn current(&self) -> &RegisterMap<T> {
        &self.current
    }

    /// Waits for the next batch of events, or returns `None` once the coordinator has shut down.
    ///
    /// # Cancel safety
    /// No item is lost if the future is dropped.
    pub async fn next(&mut self) -> Option<Vec<RegisterEvent<T>>> {
        StreamExt::next(self).await
    }

    fn apply(&mut self, (name, content): Change) -> RegisterEvent<T> {
        let Some(content) = content else {
            self.current.remove(&name);
            return RegisterEvent::Deleted(name);
        };

        let value = self.registers.decoded("watch", &name, content);
        self.current.insert(name.clone(), value.clone());
        match value {
            Ok(value) => RegisterEvent::Put(name, value),
            Err(error) => RegisterEvent::Unreadable(name, error),
        }
    }
}

// The values are never pinned.
impl<T> Unpin for RegisterMapStream<T> {}

impl<T: Clone> Stream for RegisterMapStream<T> {
    type Item = Vec<RegisterEvent<T>>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Some(changes) = ready!(self.follower.poll_next(context)) else { return Poll::Ready(None) };
        Poll::Ready(Some(changes.into_iter().map(|change| self.apply(change)).collect()))
    }
}

impl<T> fmt::Debug for RegisterMapStream<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RegisterMapStream").field("prefix", &self.registers.prefix()).finish_non_exhaustive()
    }
}
