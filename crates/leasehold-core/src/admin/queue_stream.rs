//! A stream of a queue's contenders, for administrators.
//!
//! # Implementation
//!
//! 1. A [`QueueStream`] receives states from a queue watcher on the driver (see
//!    [`crate::client::queue_watcher`]). Dropping the last stream stops the watcher.
//! 2. The stream applies the recipe's rule to each state, to separate holders from waiters.
//! 3. The stream owns a coordinator handle, which keeps the session alive.

use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_util::Stream;

use super::contender_info::ContenderInfo;
use super::contender_state::contender_states;
use crate::client::coordinator::Coordinator;
use crate::client::key_handle::KeyHandle;
use crate::client::queue_watcher::{QueueStates, WatchScope};
use crate::contract::recipe::Recipe;
use crate::engine::entry_value::ValueFormat;
use crate::error::Error;

/// A stream of a queue's contenders, returned by [`Admin::watch`](crate::admin::Admin::watch).
#[must_use = "a stream does nothing unless it is polled"]
pub struct QueueStream {
    name: Arc<str>,
    coordinator: Coordinator,
    recipe: Recipe,
    value_format: ValueFormat,
    states: QueueStates,
}

impl QueueStream {
    pub(super) fn open(key: &KeyHandle, recipe: Recipe) -> Result<Self, Error> {
        let path = key.path("watch")?;
        let value_format = ValueFormat::of(&path);
        let coordinator = key.coordinator().clone();
        let states = coordinator.watch_queue(path, WatchScope::All);
        Ok(Self { name: key.name().clone(), coordinator, recipe, value_format, states })
    }

    /// Returns the queue's name as you specified it.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Waits for the next list of contenders, or returns `None` once the coordinator has shut down.
    ///
    /// See [`Admin::watch`](crate::admin::Admin::watch) for details.
    ///
    /// # Cancel safety
    /// No item is lost if the future is dropped.
    pub async fn next(&mut self) -> Option<Vec<ContenderInfo>> {
        poll_fn(|context| Pin::new(&mut *self).poll_next(context)).await
    }
}

impl Stream for QueueStream {
    type Item = Vec<ContenderInfo>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Vec<ContenderInfo>>> {
        let this = self.get_mut();
        let Some(entries) = ready!(this.states.poll_next(context)) else { return Poll::Ready(None) };

        let engine = this.coordinator.engine();
        let epoch = engine.epoch;
        let now = engine.options.clock.wall_time();

        let placed = entries.iter().zip(contender_states(this.recipe, &entries));
        let contenders = placed
            .map(|(entry, state)| ContenderInfo::new(this.value_format, entry.clone(), state, epoch, now));
        Poll::Ready(Some(contenders.collect()))
    }
}

impl fmt::Debug for QueueStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("QueueStream")
            .field("name", &self.name)
            .field("recipe", &self.recipe)
            .finish_non_exhaustive()
    }
}
