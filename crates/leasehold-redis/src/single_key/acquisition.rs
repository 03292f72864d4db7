//! Acquisition of a single-key lock.
//!
//! # Implementation
//!
//! 1. Each acquisition runs in a task, which goes on to maintain the lock once it is held.
//! 2. While waiting for its local turn or for the key, the task exits if the caller cancels.
//! 3. Once it has sent a request, the task always waits for the reply. The guard then either
//!    reaches the caller or is dropped, which releases the key.
//! 4. A caller that cancels begins a withdrawal before its `drop` returns, and the task owns it
//!    until it exits. The client's next `try_lock` therefore waits for a key that the task may set,
//!    however late the task notices the cancellation.
//! 5. A task stops waiting for withdrawals when its caller cancels, so it never waits for its own.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::backend::{
    BackendError, BackendErrorKind, Backoff, Clock, LivenessCell, Withdrawal, deadline_after,
};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::guard::SingleKeyGuard;
use super::hold_task;
use super::lock::SingleKeyLock;
use super::owner::{AcquireReply, KeyOwner};

/// The first delay before polling a held key again.
const FIRST_POLL_DELAY: Duration = Duration::from_millis(5);

/// The minimum time allowed for a healthy server's reply.
const MIN_REQUEST_TIMEOUT: Duration = Duration::from_millis(250);

/// A margin added to reported expiry times, which only have millisecond resolution.
const EXPIRY_RESOLUTION: Duration = Duration::from_millis(1);

/// How long to wait for the key.
#[derive(Debug, Clone, Copy)]
pub(super) enum AcquireTimeout {
    /// Do not wait for another holder.
    Immediate,
    /// The deadline for the whole acquisition.
    At(Instant),
    Never,
}

impl AcquireTimeout {
    /// Maps zero to `Immediate`, and a duration of decades to `Never`.
    pub(super) fn after(time: Duration) -> Self {
        match deadline_after(Instant::now(), time) {
            _ if time.is_zero() => AcquireTimeout::Immediate,
            Some(until) => AcquireTimeout::At(until),
            None => AcquireTimeout::Never,
        }
    }

    fn is_expired(self) -> bool {
        matches!(self, AcquireTimeout::At(until) if until <= Instant::now())
    }

    async fn wait_expired(self) {
        match self {
            AcquireTimeout::At(until) => sleep_until(until).await,
            AcquireTimeout::Immediate | AcquireTimeout::Never => std::future::pending().await,
        }
    }
}

/// The task's answer to the caller.
pub(super) enum AcquireOutcome {
    /// The lock was acquired.
    Acquired(SingleKeyGuard),
    /// The lock stayed busy until the timeout.
    Busy,
    /// An error was permanent, or lasted until the timeout.
    Failed(BackendError),
}

pub(super) struct Acquisition {
    lock: SingleKeyLock,
    timeout: AcquireTimeout,
}

/// Why polling stopped.
enum PollOutcome {
    /// The key is set, and its hold must begin.
    Acquired(KeyOwner, Arc<LivenessCell>),
    /// The lock stayed busy until the timeout.
    Busy,
    /// An error was permanent, or lasted until the timeout.
    Failed(BackendError),
    /// The caller is no longer waiting for an answer.
    Cancelled,
}

enum TryOutcome {
    Acquired(KeyOwner, Arc<LivenessCell>),
    /// The lock is busy. Contains the time until the key expires, if known.
    Busy(Option<Duration>),
}

/// Hands a withdrawal to the task if the caller cancels.
struct WithdrawOnDrop<'a> {
    lock: &'a SingleKeyLock,
    task: Option<oneshot::Sender<Withdrawal>>,
}

impl Drop for WithdrawOnDrop<'_> {
    fn drop(&mut self) {
        if let Some(task) = self.task.take() {
            let withdrawal = self.lock.client.withdrawals.begin(&self.lock.key);
            // If the task has exited, this ends the withdrawal.
            let _ = task.send(withdrawal);
        }
    }
}

impl Acquisition {
    /// Starts the task and waits for its answer. Returns `None` if the driver is gone.
    pub(super) async fn start(lock: &SingleKeyLock, timeout: AcquireTimeout) -> Option<AcquireOutcome> {
        let (reply, answer) = oneshot::channel();
        let (task, withdrawal) = oneshot::channel();
        let mut on_drop = WithdrawOnDrop { lock, task: Some(task) };
        let acquisition = Self { lock: lock.clone(), timeout };
        lock.client.driver.spawn(acquisition.run(reply, withdrawal));

        let outcome = answer.await;
        on_drop.task = None;
        outcome.ok()
    }

    /// The channel keeps a cancelled caller's withdrawal alive until this function returns.
    async fn run(
        self,
        mut reply: oneshot::Sender<AcquireOutcome>,
        _withdrawal: oneshot::Receiver<Withdrawal>,
    ) {
        let (answer, hold) = match self.poll_until_acquired(&mut reply).await {
            PollOutcome::Acquired(owner, liveness) => {
                let (guard, hold) = hold_task::begin(owner, liveness, self.lock);
                (AcquireOutcome::Acquired(guard), Some(hold))
            }
            PollOutcome::Busy => (AcquireOutcome::Busy, None),
            PollOutcome::Failed(error) => (AcquireOutcome::Failed(error), None),
            PollOutcome::Cancelled => return,
        };

        // If the caller has cancelled, this drops the guard.
        let _ = reply.send(answer);

        if let Some(hold) = hold {
            hold.run().await;
        }
    }

    /// Polls until the key is acquired, the timeout expires or the caller cancels.
    async fn poll_until_acquired(&self, reply: &mut oneshot::Sender<AcquireOutcome>) -> PollOutcome {
        let _poll_guard = match self.timeout {
            AcquireTimeout::Immediate => {
                let SingleKeyLock { client, key, .. } = &self.lock;
                let released = tokio::select! {
                    biased;
                    () = reply.closed() => return PollOutcome::Cancelled,
                    released = timeout(client.connection.request_timeout(), client.withdrawals.wait(key)) => released,
                };
                if released.is_err() {
                    let message = "the server has not confirmed the previous release of the key";
                    return PollOutcome::Failed(BackendError::new(BackendErrorKind::Unavailable, message));
                }
                None
            }
            _ => tokio::select! {
                biased;
                () = reply.closed() => return PollOutcome::Cancelled,
                poll_guard = self.lock.local_waiters.poll_lock.clone().lock_owned() => Some(poll_guard),
                () = self.timeout.wait_expired() => return PollOutcome::Busy,
            },
        };

        let new_backoff = || Backoff::new(FIRST_POLL_DELAY, self.lock.poll_interval);
        let mut backoff = new_backoff();
        let mut was_busy = false;
        loop {
            let (end_at_timeout, expiry) = match self.try_acquire().await {
                Ok(TryOutcome::Acquired(owner, liveness)) => return PollOutcome::Acquired(owner, liveness),
                Ok(TryOutcome::Busy(expiry)) => (PollOutcome::Busy, expiry),
                Err(error) if !error.is_transient() => return PollOutcome::Failed(error),
                // The timeout cut this attempt short, so report the previous result.
                Err(_) if was_busy && self.timeout.is_expired() => (PollOutcome::Busy, None),
                Err(error) => (PollOutcome::Failed(error), None),
            };
            was_busy = matches!(end_at_timeout, PollOutcome::Busy);

            if matches!(self.timeout, AcquireTimeout::Immediate) {
                return end_at_timeout;
            }

            let mut pause = backoff.next_delay();
            if let Some(expiry) = expiry {
                pause = pause.min(expiry + EXPIRY_RESOLUTION);
            }

            tokio::select! {
                biased;
                () = reply.closed() => return PollOutcome::Cancelled,
                () = self.timeout.wait_expired() => return end_at_timeout,
                () = self.lock.local_waiters.released.notified() => backoff = new_backoff(),
                () = sleep(pause) => {}
            }
        }
    }

    /// Tries to set the key. Retries once if an existing connection gives no reply, because a
    /// firewall may have dropped the idle connection.
    async fn try_acquire(&self) -> Result<TryOutcome, BackendError> {
        let SingleKeyLock { client, key, ttl, .. } = &self.lock;
        let connection = &client.connection;

        // Redis uses whole milliseconds, so round down for the local deadline too.
        let ttl = Duration::from_millis(u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX));
        let owner = KeyOwner::new(connection.clone(), key.clone(), ttl)?;

        let time_left = match self.timeout {
            AcquireTimeout::At(until) => until.saturating_duration_since(Instant::now()),
            AcquireTimeout::Immediate | AcquireTimeout::Never => Duration::MAX,
        };
        let time_limit = time_left.min(connection.request_timeout());
        let first_timeout = (time_limit / 4).max(MIN_REQUEST_TIMEOUT).min(time_limit);

        // Skip the early retry on a wait connection, which may block for longer and is replaced
        // when idle anyway.
        if first_timeout == time_limit || !connection.is_connected() || connection.needs_replicas() {
            return acquire_once(owner, time_limit).await;
        }

        let retry_owner = owner.for_retry()?;
        let first_error = match acquire_once(owner, first_timeout).await {
            Err(error) if error.kind() == BackendErrorKind::Indeterminate => error,
            outcome => return outcome,
        };

        match acquire_once(retry_owner, time_limit - first_timeout).await {
            // Only the second request is known to have failed. The first may have been applied.
            Err(error) if error.kind() == BackendErrorKind::Unavailable => Err(first_error),
            outcome => outcome,
        }
    }
}

/// Sends a request for the key. Each request has its own token, so the late effect of an unanswered
/// request is not attributed to the next request.
async fn acquire_once(owner: KeyOwner, time_limit: Duration) -> Result<TryOutcome, BackendError> {
    let clock = Clock::system();
    let sent_at = clock.now();

    match owner.acquire(time_limit).await {
        Ok(AcquireReply::Acquired) => {
            let liveness = Arc::new(LivenessCell::new(clock, sent_at, owner.ttl()));
            liveness.set_endpoint(owner.endpoint().to_owned());

            if !liveness.is_alive() {
                // The reply took longer than the TTL.
                tokio::spawn(owner.clean_up());
                return Ok(TryOutcome::Busy(None));
            }
            Ok(TryOutcome::Acquired(owner, liveness))
        }
        Ok(AcquireReply::Busy(expiry)) => Ok(TryOutcome::Busy(expiry)),
        Err(error) => {
            if error.kind() == BackendErrorKind::Indeterminate {
                tokio::spawn(owner.clean_up());
            }
            Err(error)
        }
    }
}
