//! A copy that is kept up to date while somebody needs it.
//!
//! # Implementation
//!
//! A [`ReplicaTask`] owns a replica and, while it is used, one task that feeds it from its source. Users hold a
//! [`ReplicaHandle`]. The first one starts the task; the task ends by itself when there has been no user for [`LINGER`], so
//! that a hot lock does not pay the opening again and again, or when it is [dismissed](ReplicaTask::stop_if_unused) and there is none.
//!
//! The task opens the watch, and at each opening (also after breaks) loads anew what is there; what the watch tells
//! meanwhile waits in the stream. `running` and the replica's beginning and end change together under the lock of
//! `usage`, so that a user either finds the task running, or starts another one, or is told by the replica that it
//! failed. A task that ends feeds nothing after it has given up `running`: its watch stream is dropped, unpolled, in the same step.
//!
//! A load that fails is repeated as long as that may help. The task is dropped at an await only with its runtime; when
//! the session closes, it fails the replica and ends.

use std::ops::Deref;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::sync::CancellationToken;

use super::{Replica, ReplicaSource, WatchEvent};
use crate::contract::backend_error::BackendError;
use crate::util::environment::Backoff;
use crate::util::sync::Mutex;

/// How long a copy is kept up to date without a user.
const LINGER: Duration = Duration::from_secs(5);

/// A copy of what a [`ReplicaSource`] shows, kept up to date while it is used and some seconds longer.
pub struct ReplicaTask<S: ReplicaSource> {
    source: S,
    replica: S::Replica,
    closing: CancellationToken,
    usage: Mutex<Usage>,
    stop_signal: Notify,
}

#[derive(Debug)]
struct Usage {
    users: usize,
    last_used: Instant,
    running: bool,
    /// Nobody has used it since it was dismissed.
    stop_requested: bool,
}

/// Keeps a replica up to date while it exists, and gives access to its copy.
#[must_use]
pub struct ReplicaHandle<'a, S: ReplicaSource>(&'a ReplicaTask<S>);

impl<S: ReplicaSource> Deref for ReplicaHandle<'_, S> {
    type Target = S::Replica;

    fn deref(&self) -> &S::Replica {
        &self.0.replica
    }
}

impl<S: ReplicaSource> Drop for ReplicaHandle<'_, S> {
    fn drop(&mut self) {
        let mut usage = self.0.usage.lock();
        usage.users -= 1;
        usage.last_used = Instant::now();
    }
}

impl<S: ReplicaSource> ReplicaTask<S> {
    /// A replica task that nobody uses yet. Once `closing` is cancelled, whoever waits is told that the session is over.
    pub fn new(source: S, closing: CancellationToken) -> Self {
        let usage = Usage { users: 0, last_used: Instant::now(), running: false, stop_requested: false };
        let (replica, stop_signal) = (S::Replica::default(), Notify::new());
        Self { source, replica, closing, usage: Mutex::new(usage), stop_signal }
    }

    /// Where the copy comes from.
    pub fn source(&self) -> &S {
        &self.source
    }

    /// The copy as it is, up to date or not: to tell it what is known by other means. To look or to wait, use
    /// [`ReplicaTask::handle`].
    pub fn replica(&self) -> &S::Replica {
        &self.replica
    }

    /// Sees to it that the copy is kept up to date. It may spawn a task on the present runtime.
    ///
    /// # Panics
    /// Outside of a runtime, if it is not kept up to date already.
    pub fn handle(self: &Arc<Self>) -> ReplicaHandle<'_, S> {
        let mut usage = self.usage.lock();
        usage.users += 1;
        usage.stop_requested = false;
        if !usage.running {
            usage.running = true;
            self.replica.reset();
            tokio::spawn(self.clone().run());
        }
        ReplicaHandle(self)
    }

    /// Says that nobody is about to use it: unless somebody does, it is not kept up to date any longer.
    pub fn stop_if_unused(&self) {
        let mut usage = self.usage.lock();
        if usage.running && usage.users == 0 {
            usage.stop_requested = true;
            self.stop_signal.notify_one();
        }
    }

    /// Whether it is kept up to date.
    pub fn is_running(&self) -> bool {
        self.usage.lock().running
    }

    async fn run(self: Arc<Self>) {
        let failure = tokio::select! {
            biased;
            () = self.closing.cancelled() => BackendError::session_ended("watch"),
            failure = self.apply_events() => failure,
            () = self.wait_until_unused() => return,
        };
        let mut usage = self.usage.lock();
        usage.running = false;
        self.replica.fail(&failure);
    }

    /// Feeds the replica until that is in vain.
    async fn apply_events(&self) -> BackendError {
        let mut events = pin!(self.source.watch());
        loop {
            match events.next().await {
                Some(WatchEvent::Resync) => {
                    if let Err(error) = self.load().await {
                        return error;
                    }
                }
                Some(WatchEvent::Changed(change)) => self.replica.apply(change),
                Some(WatchEvent::Denied(error)) => return error,
                None => return BackendError::session_ended("watch"),
            }
        }
    }

    async fn load(&self) -> Result<(), BackendError> {
        let mut backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(1));
        loop {
            let known = self.replica.known_revision();
            match self.source.load().await {
                Err(error) if error.is_transient() => sleep(backoff.next_delay()).await,
                loaded => return loaded.map(|snapshot| self.replica.load(known, snapshot)),
            }
        }
    }

    /// Resolves when there has been no user for some time, and the task is no longer counted on.
    async fn wait_until_unused(&self) {
        loop {
            let recheck_at = {
                let mut usage = self.usage.lock();
                let now = Instant::now();
                match usage.users {
                    0 if usage.stop_requested || now >= usage.last_used + LINGER => {
                        usage.running = false;
                        return;
                    }
                    0 => usage.last_used + LINGER,
                    _ => now + LINGER,
                }
            };
            // Whichever it was shows in the next round.
            let _ = timeout_at(recheck_at, self.stop_signal.notified()).await;
        }
    }
}

#[cfg(test)]
#[path = "replica_task_tests.rs"]
mod tests;
