//! A durable queue of keyed tasks.
//!
//! Producers call `put` and handle `Put::Full`. Workers call `run`, which uses a fresh clone of the
//! closure for every attempt. To copy this file, enable leasehold's `serde` feature and add
//! `serde_json` and `serde` with its `derive` feature.
//!
//! # Guarantees
//!
//! - A stored task is retried until it succeeds or is replaced, so tasks must be idempotent.
//! - Tasks with the same key never overlap, with the caveats that apply to any lock. `put` replaces
//!   a waiting task with the same key, and the new task runs after any that is already running.
//! - Tasks are spread across 16 lanes. Each lane starts its tasks in arrival order, but there is no
//!   order between lanes.
//! - A task that fails, panics or times out goes to the back of its lane. After a panic or three
//!   consecutive failures, the lane reports the problem and backs off for up to 30 s.
//!
//! # Limits and costs
//!
//! - A slow or failing task delays its whole lane. If a task can never succeed, record that in your
//!   database and return `Ok`. Decide by the kind of error or a deadline, not by `attempt`.
//! - Anything that an attempt spawned keeps running after a timeout, and can overlap with the next.
//! - The queue is only as durable as the service, so a Redis failover can lose tasks.
//! - A lane holds 16 kB, and rejects new tasks when it is full.
//! - Each task takes three writes that carry the whole lane, so enable automatic compaction on
//!   etcd. A lane handles one write every two round trips, and faster producers hold up its worker.
//!
//! For priorities, delayed or long tasks, or a large backlog, use a message broker or a table with
//! `FOR UPDATE SKIP LOCKED`.
//!
//! # Implementation
//!
//! 1. Each key belongs to one *lane*, a list of tasks stored in a register. Every write is a
//!    compare-and-set, so producers and workers never overwrite a change they haven't seen.
//! 2. The lanes are the items of a partition, which gives each lane one worker and restarts it
//!    after an error, a panic or a lost lock.
//! 3. A task stays in its lane until `work` returns `Ok` for it. Dropping a future at any await
//!    point can therefore repeat a task, but can't lose one.
//! 4. Workers remove tasks by id. Because each `put` assigns a new id, a newer task with the same
//!    key is left in place.
//! 5. An idle worker waits for the version it last read to change, so it can't miss a `put`.

use std::collections::VecDeque;
use std::time::Duration;

use leasehold::group::OwnedItem;
use leasehold::register::{Updated, VersionedValue};
use leasehold::{BoxError, Coordinator, Error, ErrorKind, Held, OptionalExt, Register};
use serde::{Deserialize, Serialize};

/// The maximum number of concurrent tasks. Only change this while the queue is empty and unused.
const LANES: u32 = 16;
const MAX_LANE_BYTES: usize = 16 * 1024;
const MAX_TASK_BYTES: usize = 1024;
const WORK_TIMEOUT: Duration = Duration::from_secs(60);
/// A lane backs off after this many consecutive failures.
const MAX_FAILURES: u32 = 3;

type Lane = VecDeque<Task>;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Task {
    pub(crate) key: String,
    pub(crate) payload: String,
    /// The number of attempts, including this one. It rises quickly during an outage, so don't
    /// use it to decide when to give up.
    pub(crate) attempt: u32,
    /// The lane's version before the `put`, which uniquely identifies the task within its lane.
    id: u64,
}

#[derive(Debug, PartialEq, Eq)]
#[must_use = "a full queue has not stored the task"]
pub(crate) enum Put {
    Stored,
    Full,
}

#[derive(Clone)]
pub(crate) struct WorkQueue {
    coordinator: Coordinator,
    name: String,
}

impl WorkQueue {
    pub(crate) fn new(coordinator: &Coordinator, name: &str) -> Self {
        Self { coordinator: coordinator.clone(), name: format!("queues/{name}") }
    }

    /// Adds a task, replacing any with the same key. The task may be stored even if this fails.
    pub(crate) async fn put(&self, key: &str, payload: &str) -> Result<Put, Error> {
        let task = Task { key: key.into(), payload: payload.into(), attempt: 0, id: 0 };
        if json_len(&task) > MAX_TASK_BYTES {
            return Err(Error::new(ErrorKind::TooLarge, "put", "the task is too large; store a reference"));
        }

        let register = self.register(&lane_of(key).to_string());
        let updated = register.update(|seen| {
            let (mut lane, version) = unpack(seen);
            let task = Task { id: version, ..task.clone() };
            match lane.iter_mut().find(|old| old.key == key) {
                Some(old) => *old = task,
                None => lane.push_back(task),
            }

            if json_len(&lane) <= MAX_LANE_BYTES { Some(lane) } else { None }
        });

        match updated.await? {
            Updated::Written(_) => Ok(Put::Stored),
            Updated::Declined => Ok(Put::Full),
        }
    }

    /// Works on this process's share of the lanes until `shutdown` resolves.
    pub(crate) async fn run<F, W>(&self, shutdown: impl Future, work: F) -> Result<(), Error>
    where
        F: FnOnce(Task, Held) -> W + Clone + Send + 'static,
        W: Future<Output = Result<(), BoxError>> + Send + 'static,
    {
        let lanes = (0..LANES).map(|lane| lane.to_string());
        let partition = self.coordinator.group(&self.name).partition(lanes)?;
        // Give the current task time to finish when its lane is reassigned.
        let partition = partition.grace(WORK_TIMEOUT + Duration::from_secs(10));

        let queue = self.clone();
        partition.run(shutdown, move |owned| queue.serve(owned, work)).await
    }

    async fn serve<F, W>(self, owned: OwnedItem, work: F) -> Result<(), BoxError>
    where
        F: FnOnce(Task, Held) -> W + Clone,
        W: Future<Output = Result<(), BoxError>>,
    {
        let register = self.register(owned.item());
        let mut failures = 0;
        loop {
            owned.check_stop()?;

            let seen = register.read().await?;
            let (mut lane, version) = unpack(seen);
            let Some(mut task) = lane.pop_front() else {
                owned.unless_stopped(register.changed(version)).await??;
                continue;
            };

            // Move the task to the back before running it, so even a crash can't block the lane.
            task.attempt += 1;
            lane.push_back(task.clone());
            let claimed = register.compare_and_set(version, lane).await.optional()?;
            if claimed.is_none() {
                continue;
            }

            let working = work.clone()(task.clone(), owned.held().clone());
            let outcome = match tokio::time::timeout(WORK_TIMEOUT, working).await {
                Ok(outcome) => outcome,
                Err(elapsed) => Err(elapsed.into()),
            };
            if let Err(error) = outcome {
                eprintln!("attempt {} of the task {:?} has failed: {error}", task.attempt, task.key);
                failures += 1;
                if failures == MAX_FAILURES {
                    return Err(error);
                }
                continue;
            }
            failures = 0;

            let removal = register.update(|seen| {
                let (mut lane, _) = unpack(seen);
                let position = lane.iter().position(|stored| stored.id == task.id)?;
                lane.remove(position);
                Some(lane)
            });
            let _ = removal.await?;
        }
    }

    fn register(&self, lane: &str) -> Register<Lane> {
        self.coordinator.register(format!("{}/{lane}", self.name)).json()
    }
}

/// Returns the lane and its version, which is 0 if the register has never been written.
fn unpack(seen: Option<VersionedValue<Lane>>) -> (Lane, u64) {
    seen.map(|seen| (seen.value, seen.version)).unwrap_or_default()
}

/// Picks a lane using FNV-1a, which is stable across builds, unlike the standard library's hasher.
fn lane_of(key: &str) -> u32 {
    const OFFSET_BASIS: u32 = 0x811c_9dc5;
    const PRIME: u32 = 0x0100_0193;

    let step = |hash: u32, byte| (hash ^ u32::from(byte)).wrapping_mul(PRIME);
    let hash = key.bytes().fold(OFFSET_BASIS, step);
    (hash >> 8) % LANES
}

fn json_len(value: &impl Serialize) -> usize {
    serde_json::to_vec(value).map_or(usize::MAX, |json| json.len())
}
