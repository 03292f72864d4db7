//! Tries out a lock by acquiring it repeatedly and then handing it to a second session.
//!
//! # Implementation
//!
//! 1. The lock's name contains the id of the holder's session, so no other process uses the lock.
//! 2. There are two ways for a waiter to discover a release without being notified, and the test
//!    rules out both:
//!    - Its initial reads may see the release. To prevent this, the holder keeps the lock for
//!      [`SETTLE_TIME`] after the entry appears, plus the time it takes to connect, which a watch
//!      may need to do.
//!    - Its session reconciles its state with the service, starting after a third of the TTL. The
//!      waiter therefore gets a new session with a long TTL, and must be granted the lock well
//!      before then.
//! 3. See [`super::sessions`] for what happens if the test is dropped.

use std::pin::pin;
use std::time::{Duration, Instant};

use leasehold::admin::Recipe;
use leasehold::{Coordinator, ErrorKind, Mutex, MutexGuard, OptionalExt};
use tokio::time::{sleep, timeout};

use super::failure::{Failure, Step, notification_remedy};
use super::findings::rounded;
use super::sessions::Sessions;

/// Number of lock cycles in the latency check.
const LATENCY_SAMPLES: usize = 20;

/// A waiter with a silent watch reads the queue once more, after at most a second.
const SETTLE_TIME: Duration = Duration::from_millis(1_200);

const MIN_WAITER_TTL: Duration = Duration::from_secs(60);

/// How long to wait for a notification, unless the service only grants a short TTL.
const NOTIFICATION_TIMEOUT: Duration = Duration::from_secs(5);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(super) struct SmokeTest {
    holder: Coordinator,
    mutex: Mutex,
    name: String,
    request_timeout: Duration,
}

impl SmokeTest {
    pub(super) fn new(holder: Coordinator, request_timeout: Duration) -> Self {
        let session = holder.status().borrow().session.clone().unwrap_or_default();
        let name = format!("leasehold doctor/{}-{session}", std::process::id());
        Self { mutex: holder.mutex(&name), holder, name, request_timeout }
    }

    /// Acquires and releases the uncontended lock. Returns the sorted cycle durations.
    pub(super) async fn measure_lock_cycles(&self) -> Result<Vec<Duration>, Failure> {
        let mut times = Vec::with_capacity(LATENCY_SAMPLES);
        for _ in 0..LATENCY_SAMPLES {
            let begun = Instant::now();
            let guard = self.lock().await?;
            release(guard).await?;
            times.push(begun.elapsed());
        }

        times.sort_unstable();
        Ok(times)
    }

    /// Hands the lock to a second session, which then releases it. Returns how long the handoff
    /// took.
    pub(super) async fn hand_over(&self, sessions: &mut Sessions) -> Result<Duration, Failure> {
        let ttl = self.holder.status().borrow().requested_ttl.max(MIN_WAITER_TTL);
        let begun = Instant::now();
        let waiter = sessions.open(self.holder.to_builder().ttl(ttl)).await;
        let waiter = waiter.map_err(|error| Step::OpenSecond.failed(error))?;

        let settle_time = SETTLE_TIME + begun.elapsed();
        let granted_ttl = waiter.status().borrow().ttl.unwrap_or(ttl);
        let notification_timeout = NOTIFICATION_TIMEOUT.min(granted_ttl / 8);

        let guard = self.lock().await?;
        let mutex = waiter.mutex(&self.name);
        let mut granted = pin!(async { mutex.lock().await.map_err(|error| Step::Wait.failed(error)) });

        let settled = async {
            self.wait_for_second_entry().await?;
            sleep(settle_time).await;
            Ok(())
        };
        tokio::select! {
            settled = settled => settled?,
            early = &mut granted => {
                let _early = early?;
                return Err(explain_early_grant(guard).await);
            }
        }

        let begun = Instant::now();
        release(guard).await?;
        let Ok(granted) = timeout(notification_timeout, granted).await else {
            let cause = format!(
                "no notification arrived within {:?} of the release, so each handoff takes up to a \
                 third of the TTL",
                rounded(notification_timeout)
            );
            return Err(Step::Handoff.problem(&cause, notification_remedy(self.holder.backend_name())));
        };
        let took = begun.elapsed();

        release(granted?).await?;
        match self.count_entries().await? {
            0 => Ok(took),
            _ => Err(Step::Release.problem(
                "its entry is still listed after the service confirmed the removal",
                "check whether the servers have the same data, and whether a proxy caches reads",
            )),
        }
    }

    async fn lock(&self) -> Result<MutexGuard, Failure> {
        // Wait longer than the request timeout, so that a slow request fails with an error that
        // names the server.
        let locked = self.mutex.try_lock_for(self.request_timeout.saturating_mul(2)).await;
        match locked.optional() {
            Ok(Some(guard)) => Ok(guard),
            Ok(None) => Err(Step::Lock.problem(
                "a released entry still blocks the lock",
                "check whether the servers have the same data, and whether a proxy caches reads",
            )),
            Err(error) => Err(Step::Lock.failed(error)),
        }
    }

    async fn wait_for_second_entry(&self) -> Result<(), Failure> {
        let begun = Instant::now();
        loop {
            let entries = self.count_entries().await?;
            if entries >= 2 {
                return Ok(());
            }

            if begun.elapsed() / 2 > self.request_timeout {
                return Err(Step::Wait.problem(
                    "the second session's entry did not appear in the queue",
                    "list only writable servers from a single cluster in the URL",
                ));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn count_entries(&self) -> Result<usize, Failure> {
        let contenders = self.holder.admin().contenders(Recipe::Mutex, &self.name).await;
        contenders.map(|contenders| contenders.len()).map_err(|error| Step::List.failed(error))
    }
}

/// Releases the holder's `guard` to learn why the waiter got the lock too early.
async fn explain_early_grant(guard: MutexGuard) -> Failure {
    match guard.release().await {
        Err(lost) if lost.kind() == ErrorKind::Lost => Step::Handoff.failed(lost),
        _ => Step::Wait.problem(
            "a second session got the lock before the release",
            "make sure all servers in the URL, or behind its host name, belong to a single cluster",
        ),
    }
}

async fn release(guard: MutexGuard) -> Result<(), Failure> {
    guard.release().await.map_err(|error| Step::Release.failed(error))
}
