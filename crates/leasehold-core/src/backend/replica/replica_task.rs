//! The task that updates a replica while it is in use.
//!
//! # Implementation
//!
//! 1. Users of a [`ReplicaTask`] hold a [`ReplicaHandle`]. The first handle starts the task.
//! 2. The task keeps running for [`LINGER`] after its last use, so that a busy lock doesn't keep
//!    reopening its watch. An unused task can also be [stopped](ReplicaTask::stop_if_unused) early.
//! 3. The task opens the watch and loads a snapshot at each `Resync`, retrying after transient
//!    errors. In the meantime, events wait in the stream.
//! 4. `running` changes together with the replica's `reset` or `fail`, under the `usage` lock. A
//!    user therefore either finds the task running, starts a new one or gets the replica's error.
//! 5. Once it has cleared `running`, the task drops the stream without polling it again, so no more
//!    events are applied.
//! 6. A [reload](ReplicaTask::reload) is just a load between two events, which keeps the task the
//!    only writer of snapshots. It works even before the watch is open, since the `Resync` triggers
//!    another load. The task takes the list of callers before sending the request, so each gets a
//!    snapshot newer than its call. Clearing `running` releases the callers, because the next user
//!    starts with a fresh load.
//! 7. When the session closes, the task marks the replica as failed and exits. It is only ever
//!    dropped with its runtime.
//! 8. The task waits for its [turn](WatchPacer) before opening the watch, even after an
//!    interruption. The watch is urgent while there is an urgent handle or a pending `reload`. Both
//!    notify `urgent_signal`, which the task starts listening to before it checks for them.
//! 9. If the source needs polling, the task also loads on a [schedule](PollSchedule). Each new
//!    urgent handle restarts the schedule, so that a read soon sees the session's own changes. A
//!    change made by the session restarts it for existing waiters too. Events and finished reads
//!    don't interrupt the task while it waits for the pacer, so they cannot postpone a load.

use std::ops::Deref;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::OptionFuture;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tokio_util::sync::CancellationToken;

use super::poll_schedule::{BACKGROUND_DELAY, MAX_DELAY, PollSchedule};
use super::{Replica, ReplicaSource, WatchEvent, WatchPacer, WatchTurn};
use crate::contract::backend_error::BackendError;
use crate::util::environment::Backoff;
use crate::util::sync::Mutex;

/// How long an unused replica keeps being updated.
const LINGER: Duration = Duration::from_secs(5);

const FIRST_RETRY_DELAY: Duration = Duration::from_millis(20);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Uses a [`ReplicaSource`] to keep a replica up to date while the replica is in use, and for a few
/// seconds afterwards.
pub struct ReplicaTask<S: ReplicaSource> {
    source: S,
    replica: S::Replica,
    closing: CancellationToken,
    pacer: WatchPacer,
    usage: Mutex<Usage>,
    stop_signal: Notify,
    stopped: Notify,
    reload_signal: Notify,
    urgent_signal: Notify,
}

#[derive(Debug)]
struct Usage {
    users: usize,
    urgent_users: usize,
    /// When the polling schedule was last restarted.
    urgent_since: Instant,
    last_used: Instant,
    running: bool,
    /// `true` if no handle was created since `stop_if_unused`.
    stop_requested: bool,
    /// The callers waiting for the next load. Dropping a sender wakes its caller.
    reloads: Vec<oneshot::Sender<()>>,
}

impl Usage {
    fn mark_stopped(&mut self) {
        self.running = false;
        self.reloads.clear();
    }
}

/// A handle that gives access to a replica and keeps it up to date.
#[must_use]
pub struct ReplicaHandle<'a, S: ReplicaSource> {
    task: &'a ReplicaTask<S>,
    is_urgent: bool,
}

impl<S: ReplicaSource> Deref for ReplicaHandle<'_, S> {
    type Target = S::Replica;

    fn deref(&self) -> &S::Replica {
        &self.task.replica
    }
}

impl<S: ReplicaSource> Drop for ReplicaHandle<'_, S> {
    fn drop(&mut self) {
        let mut usage = self.task.usage.lock();
        usage.users -= 1;
        if self.is_urgent {
            usage.urgent_users -= 1;
        }
        usage.last_used = Instant::now();
    }
}

impl<S: ReplicaSource> ReplicaTask<S> {
    /// Creates an idle replica task. When `closing` is cancelled, all waiters fail with
    /// `SessionLost`. All replicas of a session must share `pacer`.
    pub fn new(source: S, closing: CancellationToken, pacer: WatchPacer) -> Self {
        let usage = Usage {
            users: 0,
            urgent_users: 0,
            urgent_since: Instant::now(),
            last_used: Instant::now(),
            running: false,
            stop_requested: false,
            reloads: Vec::new(),
        };

        Self {
            source,
            replica: S::Replica::default(),
            closing,
            pacer,
            usage: Mutex::new(usage),
            stop_signal: Notify::new(),
            stopped: Notify::new(),
            reload_signal: Notify::new(),
            urgent_signal: Notify::new(),
        }
    }

    /// Returns the source.
    pub fn source(&self) -> &S {
        &self.source
    }

    /// Returns the replica so that you can tell it about changes that didn't arrive through the
    /// watch. The replica may be stale, so use [`ReplicaTask::handle`] instead if you want to read
    /// it or wait for a change.
    pub fn replica(&self) -> &S::Replica {
        &self.replica
    }

    /// Returns a handle, spawning the task on the current runtime if needed.
    ///
    /// # Panics
    /// Panics if called outside a Tokio runtime when the task is not already running.
    pub fn handle(self: &Arc<Self>) -> ReplicaHandle<'_, S> {
        let is_urgent = true;
        self.handle_with_urgency(is_urgent)
    }

    pub(super) fn handle_with_urgency(self: &Arc<Self>, is_urgent: bool) -> ReplicaHandle<'_, S> {
        let mut usage = self.usage.lock();
        usage.users += 1;
        if is_urgent {
            usage.urgent_users += 1;
            usage.urgent_since = Instant::now();
        }

        usage.stop_requested = false;
        if !usage.running {
            usage.running = true;
            self.replica.reset();
            tokio::spawn(self.clone().run());
        }
        drop(usage);

        if is_urgent {
            self.urgent_signal.notify_waiters();
        }
        ReplicaHandle { task: self, is_urgent }
    }

    /// Tells a polling replica that the session made a change, so that it reloads soon if a caller
    /// is waiting.
    pub(in crate::backend) fn poll_soon(&self) {
        let mut usage = self.usage.lock();
        if usage.urgent_users > 0 {
            usage.urgent_since = Instant::now();
            drop(usage);
            self.urgent_signal.notify_waiters();
        }
    }

    /// Stops the task without letting it idle for the usual few seconds. This has no effect if a
    /// handle exists, or if one is created before the task stops.
    pub fn stop_if_unused(&self) {
        let mut usage = self.usage.lock();
        if usage.running && usage.users == 0 {
            usage.stop_requested = true;
            self.stop_signal.notify_one();
        }
    }

    /// Loads a new snapshot if the replica is in use, even if its watch hasn't reported any
    /// changes. Use this method to implement [`Queue::reload`](crate::backend::Queue::reload).
    /// Concurrent callers share a single request.
    ///
    /// # Cancel safety
    /// After the first poll, the snapshot is loaded even if the future is dropped.
    pub async fn reload(&self) {
        let (done, reloaded) = oneshot::channel();
        {
            let mut usage = self.usage.lock();
            if !usage.running {
                return;
            }

            // During an outage, callers repeatedly give up and retry.
            if usage.reloads.len() == usage.reloads.capacity() {
                usage.reloads.retain(|done| !done.is_closed());
            }
            usage.reloads.push(done);
        }

        self.reload_signal.notify_one();
        self.urgent_signal.notify_waiters();
        let _ = reloaded.await;
    }

    /// Returns `true` if the task that updates the replica is running.
    pub fn is_running(&self) -> bool {
        self.usage.lock().running
    }

    /// Waits for the task that updates the replica to stop.
    ///
    /// You can use the replica without a handle as long as other callers keep the task running.
    /// This method tells you when that is no longer the case.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn wait_stopped(&self) {
        let stopped = self.stopped.notified();
        if self.is_running() {
            stopped.await;
        }
    }

    async fn run(self: Arc<Self>) {
        self.update().await;
        self.stopped.notify_waiters();
    }

    async fn update(&self) {
        let failure = tokio::select! {
            biased;
            () = self.closing.cancelled() => BackendError::session_ended("watch"),
            failure = self.apply_events() => failure,
            () = self.wait_until_unused() => return,
        };

        let mut usage = self.usage.lock();
        usage.mark_stopped();
        self.replica.fail(&failure);
    }

    /// Updates the replica until a permanent error occurs.
    async fn apply_events(&self) -> BackendError {
        loop {
            if let Err(error) = self.follow_watch().await {
                return error;
            }
        }
    }

    async fn wait_until_urgent(&self) {
        let signal = self.urgent_signal.notified();
        let is_urgent = {
            let usage = self.usage.lock();
            usage.urgent_users > 0 || !usage.reloads.is_empty()
        };

        if !is_urgent {
            signal.await;
        }
    }

    async fn wait_until_poll_is_due(&self, schedule: &mut PollSchedule) -> Option<WatchTurn<'_>> {
        let urgent_since = || {
            let usage = self.usage.lock();
            if usage.urgent_users > 0 { Some(usage.urgent_since) } else { None }
        };

        loop {
            let mut signal = pin!(self.urgent_signal.notified());
            let since = urgent_since();
            let delay = match since {
                Some(since) => schedule.delay(since, self.source.entries_ahead()),
                None => BACKGROUND_DELAY,
            };

            let due = async {
                sleep_until(schedule.loaded_at + delay).await;
                if delay < MAX_DELAY {
                    return None;
                }

                let is_urgent = since.is_some();
                Some(self.pacer.wait_for_poll(is_urgent).await)
            };
            let restarted = async {
                while urgent_since() == since {
                    signal.as_mut().await;
                    signal.set(self.urgent_signal.notified());
                }
            };

            tokio::select! {
                biased;
                turn = due => return turn,
                () = restarted => {}
            }
        }
    }

    /// Opens a watch, and updates the replica until the watch is interrupted.
    async fn follow_watch(&self) -> Result<(), BackendError> {
        let mut turn = Some(self.pacer.turn(self.wait_until_urgent()).await);
        let mut events = pin!(self.source.watch());
        let mut schedule = PollSchedule::new();

        loop {
            // This block stops waiting for the pacer before the load starts.
            {
                let poll_wait = if self.source.needs_polling() {
                    // Boxed, because most replicas never poll, and a session can have many.
                    Some(Box::pin(self.wait_until_poll_is_due(&mut schedule)))
                } else {
                    None
                };
                let mut poll_is_due = OptionFuture::from(poll_wait);

                loop {
                    let event = tokio::select! {
                        biased;
                        () = self.reload_signal.notified() => {
                            if self.usage.lock().reloads.is_empty() {
                                // A load has already served the callers.
                                continue;
                            }
                            break;
                        }
                        () = self.replica.wait_incomplete() => break,
                        event = events.next() => event,
                        Some(poll_turn) = &mut poll_is_due => {
                            turn = poll_turn.or(turn);
                            break;
                        }
                    };

                    match event {
                        Some(WatchEvent::Resync) => break,
                        Some(WatchEvent::Changed(change)) => self.replica.apply(change),
                        Some(WatchEvent::Interrupted) => return Ok(()),
                        Some(WatchEvent::Denied(error)) => return Err(error),
                        None => return Err(BackendError::session_ended("watch")),
                    }
                }
            }

            schedule.loaded_at = Instant::now();
            self.load().await?;
            drop(turn.take());
        }
    }

    async fn load(&self) -> Result<(), BackendError> {
        let _reloads = std::mem::take(&mut self.usage.lock().reloads);
        let mut backoff = Backoff::new(FIRST_RETRY_DELAY, MAX_RETRY_DELAY);

        loop {
            let known = self.replica.known_revision();
            match self.source.load().await {
                Ok(snapshot) => {
                    self.replica.load(known, snapshot);
                    return Ok(());
                }
                Err(error) if error.is_transient() => sleep(backoff.next_delay()).await,
                Err(error) => return Err(error),
            }
        }
    }

    /// Waits until the replica is unused for `LINGER` or is stopped, then clears `running`.
    async fn wait_until_unused(&self) {
        loop {
            let recheck_at = {
                let mut usage = self.usage.lock();
                let now = Instant::now();

                if usage.users > 0 {
                    now + LINGER
                } else if usage.stop_requested || now >= usage.last_used + LINGER {
                    usage.mark_stopped();
                    return;
                } else {
                    usage.last_used + LINGER
                }
            };

            // The next iteration handles both the timeout and the signal.
            let _ = timeout_at(recheck_at, self.stop_signal.notified()).await;
        }
    }
}

#[cfg(test)]
#[path = "replica_task_tests.rs"]
mod tests;
