//! The tasks of the items that a member owns, awaits or is giving up.
//!
//! # Implementation
//!
//! 1. **Each item has a task on the caller's runtime**, which runs a
//!    [loop](crate::client::work_loop). So busy, blocked or failing work of an item delays no
//!    further item.
//! 2. **Each task has a token**, which revokes the item. The token is a child of the run's token,
//!    so a stop of the run revokes all items at once.
//! 3. **An item has at most one task.** An item that is assigned again during its release gets its
//!    next task when the former task has ended.
//! 4. **A drop aborts all tasks.** Each task owns its guard. So a lock is released only after the
//!    last poll of its work, even if that poll runs on another thread.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use tokio_util::sync::CancellationToken;

use super::overflow::Overflow;
use super::owned_item::OwnedItem;
use super::task_set::TaskSet;
use crate::client::coordinator::Resource;
use crate::client::work_loop::run_until_stopped;
use crate::contract::key_path::{KeyKind, join_names};
use crate::engine::hold_task::StopPolicy;
use crate::error::{BoxError, Error};

/// The tasks of a run of a partition.
pub(super) struct ItemTasks<F> {
    group: Resource,
    /// The token of the run.
    stop: CancellationToken,
    grace: Duration,
    work: F,
    overflow: Arc<Overflow>,
    wanted: BTreeSet<Arc<str>>,
    /// The items with a task, each with the token that revokes the item.
    running: BTreeMap<Arc<str>, CancellationToken>,
    tasks: TaskSet<(Arc<str>, Result<(), Error>)>,
}

impl<F, W> ItemTasks<F>
where
    F: FnOnce(OwnedItem) -> W + Clone + Send + 'static,
    W: Future<Output = Result<(), BoxError>> + Send + 'static,
{
    /// # Errors
    /// Same as [`TaskSet::new`].
    pub(super) fn new(group: &Resource, policy: StopPolicy, work: F) -> Result<Self, Error> {
        Ok(Self {
            group: group.clone(),
            stop: policy.request,
            grace: policy.grace,
            work,
            overflow: Arc::new(Overflow::new(group.clone())),
            wanted: BTreeSet::new(),
            running: BTreeMap::new(),
            tasks: TaskSet::new(group)?,
        })
    }

    /// Revokes the items that are not in `wanted`, and starts the wanted items without a task.
    pub(super) fn reconcile(&mut self, wanted: BTreeSet<Arc<str>>) {
        for (item, revoked) in &self.running {
            if !wanted.contains(item) {
                revoked.cancel();
            }
        }
        for item in &wanted {
            if !self.running.contains_key(item) {
                self.start(item.clone());
            }
        }
        self.wanted = wanted;
    }

    fn start(&mut self, item: Arc<str>) {
        let policy = StopPolicy::new(self.stop.child_token(), self.grace);
        self.running.insert(item.clone(), policy.request.clone());

        let lock = lock_of(&self.group, &item);
        let overflow = self.overflow.clone();
        let work = self.work.clone();
        self.tasks.spawn(async move {
            let name = item.clone();
            let work = move |held| work(OwnedItem { item: name, held });
            let acquire = || overflow.acquire(&lock, &policy);
            (item, run_until_stopped(&lock, &policy.request, acquire, work).await)
        });
    }

    /// Waits until a task ends, and starts its item again if the item is wanted. Returns `None` if
    /// there is no task. Dropping the future has no effect.
    pub(super) async fn join_next(&mut self) -> Option<Result<(), Error>> {
        let (item, outcome) = match self.tasks.join_next().await? {
            Ok(ended) => ended,
            Err(closed) => return Some(Err(closed)),
        };

        self.running.remove(&item);
        if outcome.is_ok() && self.wanted.contains(&item) && !self.stop.is_cancelled() {
            self.start(item);
        }
        Some(outcome)
    }

    /// Revokes all items, and waits until their tasks have ended. Returns the first error.
    pub(super) async fn stop(&mut self) -> Result<(), Error> {
        self.stop.cancel();

        let mut first_error = Ok(());
        while let Some(outcome) = self.join_next().await {
            first_error = first_error.and(outcome);
        }
        first_error
    }
}

/// Returns the lock of an item of `group`.
pub(super) fn lock_of(group: &Resource, item: &str) -> Resource {
    Resource::new(group.coordinator().clone(), KeyKind::Partition, &join_names(group.name(), item))
}
