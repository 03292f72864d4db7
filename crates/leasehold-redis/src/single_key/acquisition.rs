//! Acquisition of a single-key lock.
//!
//! # Implementation
//!
//! 1. Each acquisition has a task, which later runs the hold.
//! 2. While waiting for its local turn or for the key, the task ends if the caller cancels.
//! 3. During an attempt, the task always waits for the reply. The guard then either reaches the
//!    caller or is dropped, which releases the key.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::backend::{BackendError, BackendErrorKind, Backoff, Clock, LivenessCell, deadline_after};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::guard::SingleKeyGuard;
use super::hold_task;
use super::lock::SingleKeyLock;
use super::owner::{AcquireReply, KeyOwner};

/// The first delay before polling a held key again.
const FIRST_POLL: Duration = Duration::from_millis(5);

/// The minimum time allowed for a healthy server's reply.
const MIN_REQUEST_TIMEOUT: Duration = Duration::from_millis(250);

/// Margin after a reported expiry time, which is in whole milliseconds.
const EXPIRY_RESOLUTION: Duration = Duration::from_millis(1);

/// The maximum wait for the key.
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

pub(super) type AcquireResult = Result<Option<SingleKeyGuard>, BackendError>;

pub(super) struct Acquisition {
    pub(super) lock: SingleKeyLock,
    pub(super) timeout: AcquireTimeout,
}

enum TryOutcome {
    Acquired(KeyOwner, Arc<LivenessCell>),
    Busy(Option<Duration>),
}

impl Acquisition {
    pub(super) async fn run(self, mut reply: oneshot::Sender<AcquireResult>) {
        let (answer, hold) = match self.poll_until_acquired(&mut reply).await {
            None => return,
            Some(Ok(Some((owner, liveness)))) => {
                let (guard, hold) = hold_task::begin(owner, liveness, self.lock);
                (Ok(Some(guard)), Some(hold))
            }
            Some(Ok(None)) => (Ok(None), None),
            Some(Err(error)) => (Err(error), None),
        };
        // If the caller has cancelled, this drops the guard.
        let _ = reply.send(answer);
        if let Some(hold) = hold {
            hold.run().await;
        }
    }

    /// Polls until the key is acquired or the timeout expires. Returns `None` if the caller
    /// cancels.
    async fn poll_until_acquired(
        &self,
        reply: &mut oneshot::Sender<AcquireResult>,
    ) -> Option<Result<Option<(KeyOwner, Arc<LivenessCell>)>, BackendError>> {
        let _poll_guard = match self.timeout {
            AcquireTimeout::Immediate => {
                let SingleKeyLock { client, key, .. } = &self.lock;
                if timeout(client.connection.request_timeout(), client.withdrawals.wait(key)).await.is_err() {
                    let message = "the server has not confirmed the previous release of the key";
                    return Some(Err(BackendError::new(BackendErrorKind::Unavailable, message)));
                }
                None
            }
            _ => tokio::select! {
                biased;
                () = reply.closed() => return None,
                poll_guard = self.lock.local_waiters.poll_lock.clone().lock_owned() => Some(poll_guard),
                () = self.timeout.wait_expired() => return Some(Ok(None)),
            },
        };
        let new_backoff = || Backoff::new(FIRST_POLL, self.lock.poll_interval);
        let mut backoff = new_backoff();
        let mut was_busy = false;
        loop {
            let (nothing, expiry) = match self.try_acquire().await {
                Ok(TryOutcome::Acquired(owner, liveness)) => return Some(Ok(Some((owner, liveness)))),
                Ok(TryOutcome::Busy(expiry)) => (Ok(None), expiry),
                // The timeout cut this attempt short, so report the previous result.
                Err(error) if error.is_transient() && was_busy && self.timeout.is_expired() => {
                    (Ok(None), None)
                }
                Err(error) if error.is_transient() => (Err(error), None),
                Err(error) => return Some(Err(error)),
            };
            was_busy = nothing.is_ok();
            if matches!(self.timeout, AcquireTimeout::Immediate) {
                return Some(nothing);
            }
            let pause = backoff.next_delay();
            let pause = expiry.map_or(pause, |expiry| pause.min(expiry + EXPIRY_RESOLUTION));
            tokio::select! {
                biased;
                () = reply.closed() => return None,
                () = self.timeout.wait_expired() => return Some(nothing),
                () = self.lock.local_waiters.released.notified() => backoff = new_backoff(),
                () = sleep(pause) => {}
            }
        }
    }

    /// Makes an attempt. Retries once if an existing connection gives no reply, because a firewall
    /// may have dropped the idle connection.
    async fn try_acquire(&self) -> Result<TryOutcome, BackendError> {
        let SingleKeyLock { client: keys, key, ttl, .. } = &self.lock;
        // Redis uses whole milliseconds, so round down for the local deadline too.
        let ttl = Duration::from_millis(u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX));
        let owner = KeyOwner::new(keys.connection.clone(), key.clone(), ttl)?;
        let limit = match self.timeout {
            AcquireTimeout::At(until) => until.saturating_duration_since(Instant::now()),
            AcquireTimeout::Immediate | AcquireTimeout::Never => Duration::MAX,
        };
        let limit = limit.min(keys.connection.request_timeout());
        let first = (limit / 4).max(MIN_REQUEST_TIMEOUT).min(limit);
        // A wait connection may be blocked for longer, and is replaced when idle.
        if first == limit || !keys.connection.is_connected() || keys.connection.needs_replicas() {
            return acquire_once(owner, limit).await;
        }
        let again = owner.for_retry()?;
        match acquire_once(owner, first).await {
            Err(error) if error.kind() == BackendErrorKind::Indeterminate => {
                match acquire_once(again, limit - first).await {
                    // Only the second request certainly failed. The first may have been applied.
                    Err(second) if second.kind() == BackendErrorKind::Unavailable => Err(error),
                    outcome => outcome,
                }
            }
            outcome => outcome,
        }
    }
}

/// Sends a request for the key. Each request has its own token, so the late effect of an unanswered
/// request is not attributed to the next request.
async fn acquire_once(owner: KeyOwner, limit: Duration) -> Result<TryOutcome, BackendError> {
    let clock = Clock::system();
    let sent_at = clock.now();
    match owner.acquire(limit).await {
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
