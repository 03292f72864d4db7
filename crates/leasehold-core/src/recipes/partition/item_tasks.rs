//! The tasks for the items that a member owns, is waiting for or is giving up.
//!
//! # Implementation
//!
//! 1. **Each item has a task on the caller's runtime**, which runs a
//!    [loop](crate::client::work_loop). An item that is busy, blocked or failing therefore doesn't
//!    delay the others.
//! 2. **Each task has a cancellation token** that revokes the item. It is a child of the run's
//!    token, so stopping the run revokes all items together.
//! 3. **An item has at most one task.** If it is claimed again while being released, the new task
//!    starts once the old one has finished.
//! 4. **Dropping the set aborts all tasks.** Because each task owns its guard, a lock is only
//!    released after the last poll of its work, even if that poll runs on another thread.
//! 5. **Each task keeps a record of its [runs](super::runs)**, which the member copies.
//! 6. **A task only acquires its item [while its membership lasts](super::while_member).** Losing
//!    the membership revokes the task, so an item that is claimed after rejoining gets a new one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio_util::sync::CancellationToken;

use super::item_list::lock_of;
use super::owned_item::OwnedItem;
use super::run_history::RunHistory;
use super::task_set::TaskSet;
use super::while_member::while_member;
use crate::client::key_handle::KeyHandle;
use crate::client::work_loop::run_until_stopped;
use crate::contract::contenders::Mode;
use crate::engine::acquisition::AcquireOptions;
use crate::engine::held::Held;
use crate::engine::hold_task::StopPolicy;
use crate::error::{BoxError, Error, ErrorKind};
use crate::rules::FifoRule;
use crate::util::sync::Mutex;

/// The item tasks for one call to `Partition::run`.
pub(super) struct ItemTasks {
    group: KeyHandle,
    /// The run's cancellation token and grace period.
    policy: StopPolicy,
    run_loop: RunLoop,
    /// The latest membership, or `None` until the member has joined.
    membership: Option<Held>,
    wanted: BTreeSet<Arc<str>>,
    /// The items that currently have a task.
    running: BTreeMap<Arc<str>, RunningItem>,
    tasks: TaskSet<(Arc<str>, Result<(), Error>)>,
}

/// A type-erased function that runs an item's loop with a clone of the user's closure.
type RunLoop = Box<dyn Fn(ItemLoop) -> BoxFuture<'static, Result<(), Error>> + Send>;

struct RunningItem {
    revoked: CancellationToken,
    runs: Arc<Mutex<RunHistory>>,
}

/// The ways an item's task can exit without stopping the partition.
pub(super) enum TaskEnd {
    Revoked,
    /// The session has no room for the item's lock, so the item is no longer wanted.
    Refused {
        item: Arc<str>,
        error: Error,
    },
}

impl ItemTasks {
    /// # Errors
    /// Same as [`TaskSet::new`].
    pub(super) fn new<F, W>(group: &KeyHandle, policy: StopPolicy, work: F) -> Result<Self, Error>
    where
        F: FnOnce(OwnedItem) -> W + Clone + Send + 'static,
        W: Future<Output = Result<(), BoxError>> + Send + 'static,
    {
        Ok(Self {
            group: group.clone(),
            policy,
            run_loop: Box::new(move |item_loop| Box::pin(item_loop.run(work.clone()))),
            membership: None,
            wanted: BTreeSet::new(),
            running: BTreeMap::new(),
            tasks: TaskSet::new(group)?,
        })
    }

    /// Sets the membership that claims the items from now on.
    pub(super) fn set_membership(&mut self, membership: Held) {
        self.membership = Some(membership);
    }

    pub(super) fn wanted_count(&self) -> usize {
        self.wanted.len()
    }

    /// Returns the runs of each item that is not revoked.
    pub(super) fn runs(&self) -> Vec<RunHistory> {
        let kept = self.running.values().filter(|item| !item.revoked.is_cancelled());
        kept.map(|item| *item.runs.lock()).collect()
    }

    /// Revokes the items that are not in `wanted` and starts a task for each wanted item that lacks
    /// one.
    pub(super) fn reconcile(&mut self, wanted: BTreeSet<Arc<str>>) {
        for (item, running) in &self.running {
            if !wanted.contains(item) {
                running.revoked.cancel();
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
        let revoked = self.policy.request.child_token();
        let runs = Arc::new(Mutex::new(RunHistory::default()));

        let item_loop = (self.run_loop)(ItemLoop {
            item: item.clone(),
            lock: lock_of(&self.group, &item),
            membership: self.membership.clone().expect("only a member claims items"),
            policy: StopPolicy::new(revoked.clone(), self.policy.grace),
            runs: runs.clone(),
        });
        self.running.insert(item.clone(), RunningItem { revoked, runs });
        self.tasks.spawn(async move { (item, item_loop.await) });
    }

    /// Waits for a task to exit, restarting its item if it is still wanted. Returns `None` if there
    /// are no tasks. Dropping the future has no effect.
    pub(super) async fn join_next(&mut self) -> Option<Result<TaskEnd, Error>> {
        match self.tasks.join_next().await? {
            Ok((item, outcome)) => Some(self.end_task(item, outcome)),
            Err(error) => Some(Err(error)),
        }
    }

    fn end_task(&mut self, item: Arc<str>, outcome: Result<(), Error>) -> Result<TaskEnd, Error> {
        self.running.remove(&item);
        let is_wanted = self.wanted.contains(&item) && !self.policy.request.is_cancelled();

        match outcome {
            Err(error) if error.kind() != ErrorKind::TooLarge => Err(error),
            _ if !is_wanted => Ok(TaskEnd::Revoked),
            Err(error) => {
                self.wanted.remove(&item);
                Ok(TaskEnd::Refused { item, error })
            }
            Ok(()) => {
                self.start(item);
                Ok(TaskEnd::Revoked)
            }
        }
    }

    /// Revokes all items and waits for their tasks to exit. Returns the first error.
    pub(super) async fn stop(&mut self) -> Result<(), Error> {
        self.policy.request.cancel();

        let mut first_error = Ok(());
        while let Some(outcome) = self.join_next().await {
            first_error = first_error.and(outcome.map(drop));
        }
        first_error
    }
}

/// The state of an item's task.
struct ItemLoop {
    item: Arc<str>,
    lock: KeyHandle,
    membership: Held,
    policy: StopPolicy,
    runs: Arc<Mutex<RunHistory>>,
}

impl ItemLoop {
    async fn run<F, W>(self, work: F) -> Result<(), Error>
    where
        F: FnOnce(OwnedItem) -> W + Clone,
        W: Future<Output = Result<(), BoxError>>,
    {
        let Self { item, lock, membership, policy, runs } = &self;

        let acquire = || {
            let options = AcquireOptions::persistent("run", &FifoRule, Mode::Exclusive, Bytes::new());
            let options = AcquireOptions { stop_policy: Some(policy.clone()), ..options };
            let owned_lock = lock.clone();
            let acquisition = Box::pin(async move { owned_lock.acquire(options).await });
            while_member(lock.coordinator().engine(), membership, acquisition)
        };
        let work = move |held| {
            runs.lock().record_start();
            work(OwnedItem { item: item.clone(), held })
        };
        run_until_stopped(lock, &policy.request, acquire, work, |end| runs.lock().record_end(end)).await
    }
}
