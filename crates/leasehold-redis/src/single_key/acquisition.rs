//! How a key is got.
//!
//! # Implementation
//!
//! One task an acquisition, which becomes that of the hold. While it waits, be it for its turn in this process or for
//! the key, it looks whether its caller is still there, and ends if not. While an attempt is on its way it does not: it
//! takes the answer, and then either the guard reaches the caller or is dropped on the way, which gives the key up.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::{BackendError, BackendErrorKind, Backoff, Clock, LivenessCell};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, sleep_until};

use super::guard::SingleKeyGuard;
use super::hold_task;
use super::lock::SingleKeyLock;
use super::owner::{AcquireReply, KeyOwner};

/// After which time a key that was found taken is asked for again, at first.
const FIRST_POLL: Duration = Duration::from_millis(5);

/// The least time for the answer of a server that is there.
const MIN_REQUEST_TIMEOUT: Duration = Duration::from_millis(250);

/// By when a key that is about to expire has expired: the server tells whole milliseconds.
const EXPIRY_RESOLUTION: Duration = Duration::from_millis(1);

/// How long somebody waits.
#[derive(Debug, Clone, Copy)]
pub(super) enum AcquireTimeout {
    /// For no other holder.
    Immediate,
    /// Until then, in all.
    At(Instant),
    Never,
}

impl AcquireTimeout {
    /// No time at all is a try, and one that no clock reaches no limit.
    pub(super) fn after(time: Duration) -> Self {
        match Instant::now().checked_add(time) {
            _ if time.is_zero() => AcquireTimeout::Immediate,
            Some(until) => AcquireTimeout::At(until),
            None => AcquireTimeout::Never,
        }
    }

    fn is_expired(self) -> bool {
        matches!(self, AcquireTimeout::At(until) if until <= Instant::now())
    }

    /// Resolves when it is exhausted.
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

/// What one attempt came to.
enum AttemptOutcome {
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
        // To a caller that is gone by now the guard is dropped.
        let _ = reply.send(answer);
        if let Some(hold) = hold {
            hold.run().await;
        }
    }

    /// Asks until the key is ours or the timeout expires; `None` if the caller is gone.
    async fn poll_until_acquired(
        &self,
        reply: &mut oneshot::Sender<AcquireResult>,
    ) -> Option<Result<Option<(KeyOwner, Arc<LivenessCell>)>, BackendError>> {
        let _poll_guard = match self.timeout {
            AcquireTimeout::Immediate => None,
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
                Ok(AttemptOutcome::Acquired(owner, liveness)) => return Some(Ok(Some((owner, liveness)))),
                Ok(AttemptOutcome::Busy(expiry)) => (Ok(None), expiry),
                // It was cut short: what is known is what the one before was told.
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

    /// One attempt; and if it has no answer although there was a connection, another one in its place: a firewall may have dropped the
    /// connection while it was idle.
    async fn try_acquire(&self) -> Result<AttemptOutcome, BackendError> {
        let SingleKeyLock { client: keys, key, ttl, .. } = &self.lock;
        // Redis counts in milliseconds; what is less is not believed either.
        let ttl = Duration::from_millis(u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX));
        let owner = KeyOwner::new(keys.connection.clone(), key.clone(), ttl)?;
        let limit = match self.timeout {
            AcquireTimeout::At(until) => until.saturating_duration_since(Instant::now()),
            AcquireTimeout::Immediate | AcquireTimeout::Never => Duration::MAX,
        };
        let limit = limit.min(keys.connection.request_timeout());
        let first = (limit / 4).max(MIN_REQUEST_TIMEOUT).min(limit);
        if first == limit || !keys.connection.is_connected() {
            return acquire_once(owner, limit).await;
        }
        let again = owner.for_retry()?;
        match acquire_once(owner, first).await {
            Err(error) if error.kind() == BackendErrorKind::Indeterminate => {
                match acquire_once(again, limit - first).await {
                    // True of the second request; the first one may have been carried out.
                    Err(second) if second.kind() == BackendErrorKind::Unavailable => Err(error),
                    outcome => outcome,
                }
            }
            outcome => outcome,
        }
    }
}

/// Asks for the key, once for each token, so that what an unanswered request does later is not mistaken for the next one.
async fn acquire_once(owner: KeyOwner, limit: Duration) -> Result<AttemptOutcome, BackendError> {
    let clock = Clock::system();
    let sent_at = clock.now();
    match owner.acquire(limit).await {
        Ok(AcquireReply::Acquired) => {
            let liveness = Arc::new(LivenessCell::new(clock, sent_at, owner.ttl()));
            if !liveness.is_alive() {
                // The answer took longer than the TTL.
                tokio::spawn(owner.clean_up());
                return Ok(AttemptOutcome::Busy(None));
            }
            Ok(AttemptOutcome::Acquired(owner, liveness))
        }
        Ok(AcquireReply::Busy(expiry)) => Ok(AttemptOutcome::Busy(expiry)),
        Err(error) => {
            if error.kind() == BackendErrorKind::Indeterminate {
                tokio::spawn(owner.clean_up());
            }
            Err(error)
        }
    }
}
