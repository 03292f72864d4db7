//! The renewals of a session, or of a hold without one, over a service that renews on request.
//!
//! # Implementation
//!
//! [`keep_renewed`] is one loop, the only writer of renewals into the liveness.
//!
//! 1. A renewal is due when a third of the TTL has passed since the last answered one was sent, at once when `renew_now` is notified, and soon after
//!    one that failed.
//! 2. While no answer comes, another renewal is sent every `resend_interval`, and the earlier ones stay open. So a session outlives a broken
//!    connection, a slow service, and a service that renews only at some moments.
//! 3. The session is suspect after an error, and from the first resend after the [timeout](renewal_timeout).
//! 4. An answer counts from the time before its own request was sent. After it, the answers to earlier renewals can only prolong the session.
//!
//! The loop ends with the session. Dropped, it leaves nothing but renewals that were sent.

use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use crate::contract::backend_error::BackendError;
use crate::contract::session_deadline::{Liveness, LivenessCell, LossReason};
use crate::util::environment::Backoff;

/// Returns the time after which a renewal without an answer makes its session suspect.
pub fn renewal_timeout(ttl: Duration) -> Duration {
    // A busy machine needs more than a round trip now and then.
    const MIN_TIMEOUT: Duration = Duration::from_millis(250);
    (ttl / 6).max(MIN_TIMEOUT)
}

/// Renews until the session is lost, for a backend whose service renews on request.
///
/// `renew` sends one renewal. It answers why the session is over, if the service says so. It should wait for an answer as long as the TTL, and
/// leave a silent connection to others after the [timeout](renewal_timeout). `renew_now` makes a renewal due, for instance when a
/// connection has broken.
///
/// `resend_interval` is the pause between renewals while none is answered. Pass [`renewal_timeout`] if the service answers in order. A shorter
/// interval helps only where a later renewal can overtake an earlier one.
///
/// # Cancel safety
/// Dropped, it renews no more. A renewal that was sent may still arrive.
pub async fn keep_renewed<R>(
    liveness: &LivenessCell,
    ttl: Duration,
    resend_interval: Duration,
    renew_now: &Notify,
    renew: impl Fn() -> R,
) where
    R: Future<Output = Result<Option<LossReason>, BackendError>>,
{
    let mut backoff = Backoff::between_renewals(ttl);
    let mut in_flight = FuturesUnordered::new();
    let mut answered = None;
    let mut waits_since = None;
    let mut sent = Instant::now();
    let mut next = next_renewal_at(liveness, ttl);
    loop {
        tokio::select! {
            biased;
            Some((sent_at, answer)) = in_flight.next() => match answer {
                Ok(None) => {
                    if !liveness.record_renewal(sent_at, ttl) {
                        return;
                    }
                    answered = answered.max(Some(sent_at));
                    waits_since = None;
                    backoff = Backoff::between_renewals(ttl);
                    // Answers that take long would make each next one due at once.
                    next = next_renewal_at(liveness, ttl).max(sent + resend_interval.min(ttl / 6));
                }
                // A server that was replaced may know less. A true end is told again.
                Ok(Some(_)) if answered > Some(sent_at) => next = Instant::now(),
                Ok(Some(reason)) => return liveness.end(reason),
                Err(_) if answered > Some(sent_at) => {}
                Err(_) => {
                    liveness.mark_suspect();
                    next = next.min(Instant::now() + backoff.next_delay());
                }
            },
            () = renew_now.notified() => next = Instant::now(),
            () = sleep_until(next) => {
                if !liveness.is_alive() {
                    return;
                }
                sent = Instant::now();
                if sent.duration_since(*waits_since.get_or_insert(sent)) >= renewal_timeout(ttl) {
                    liveness.mark_suspect();
                }
                let (sent_at, renewal) = (liveness.clock().now(), renew());
                in_flight.push(async move { (sent_at, renewal.await) });
                next = sent + resend_interval;
            }
        }
    }
}

/// When a third of the TTL has passed since the last renewal.
fn next_renewal_at(liveness: &LivenessCell, ttl: Duration) -> Instant {
    let left = match liveness.current() {
        Liveness::Live { until } | Liveness::Suspect { until } => {
            until.saturating_since(liveness.clock().now())
        }
        Liveness::Lost(_) => Duration::ZERO,
    };
    Instant::now() + left.saturating_sub(ttl * 2 / 3)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use tokio::time::{sleep, timeout};

    use super::*;
    use crate::contract::backend_error::BackendErrorKind;
    use crate::util::environment::Clock;

    const TTL: Duration = Duration::from_secs(15);

    /// Renews over a service that answers the renewal of this number after that time; answers for how long the session lived, up to an hour.
    async fn session_lifetime(
        answer: impl AsyncFn(u32) -> Result<Option<LossReason>, BackendError>,
    ) -> (Duration, u32) {
        session_lifetime_with(TTL, renewal_timeout(TTL), answer).await
    }

    async fn session_lifetime_with(
        ttl: Duration,
        resend_interval: Duration,
        answer: impl AsyncFn(u32) -> Result<Option<LossReason>, BackendError>,
    ) -> (Duration, u32) {
        let (clock, begun, sent) = (Clock::tokio(), Instant::now(), AtomicU32::new(0));
        let liveness = LivenessCell::new(clock.clone(), clock.now(), ttl);
        let renew_now = Notify::new();
        let renewals = keep_renewed(&liveness, ttl, resend_interval, &renew_now, || {
            answer(sent.fetch_add(1, Ordering::Relaxed))
        });
        let _ = timeout(Duration::from_secs(3600), async {
            tokio::select! {
                () = renewals => {}
                _ = liveness.lost() => {}
            }
        })
        .await;
        (begun.elapsed(), sent.into_inner())
    }

    #[tokio::test(start_paused = true)]
    async fn a_session_outlives_answers_that_take_long() {
        for seconds in [0, 2, 4, 9] {
            let (lived, _) = session_lifetime(async |_| {
                sleep(Duration::from_secs(seconds)).await;
                Ok(None)
            })
            .await;
            assert_eq!(lived, Duration::from_secs(3600), "answers after {seconds} s");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn frequent_resends_reach_a_service_that_renews_only_at_some_moments() {
        for (resend_interval, survives) in [(renewal_timeout(TTL), false), (TTL / 30, true)] {
            let start = Instant::now();
            let (lived, _) = session_lifetime_with(TTL, resend_interval, async |_| {
                match start.elapsed().as_millis() % 5_000 {
                    1_000..1_600 => Ok(None),
                    _ => std::future::pending().await,
                }
            })
            .await;
            assert_eq!(lived == Duration::from_secs(3600), survives, "{resend_interval:?}: {lived:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn each_second_renewal_may_get_no_answer() {
        let (lived, _) =
            session_lifetime(
                async |number| if number % 2 == 0 { std::future::pending().await } else { Ok(None) },
            )
            .await;
        assert_eq!(lived, Duration::from_secs(3600));
    }

    /// A former primary that was frozen, and whose copy of the session has expired.
    #[tokio::test(start_paused = true)]
    async fn stale_session_ended_response_triggers_another_renewal() {
        let (lived, _) = session_lifetime(async |number| {
            if number > 0 {
                return Ok(None);
            }
            sleep(Duration::from_secs(9)).await;
            Ok(Some(LossReason::SessionEnded))
        })
        .await;
        assert_eq!(lived, Duration::from_secs(3600));
    }

    #[tokio::test(start_paused = true)]
    async fn a_session_without_answers_is_lost_after_a_ttl() {
        let (lived, _) = session_lifetime(async |_| std::future::pending().await).await;
        assert!(lived <= TTL && lived > TTL * 9 / 10, "{lived:?}");
        let refused = async |_| Err(BackendError::new(BackendErrorKind::Unavailable, "down"));
        let (lived, sent) = session_lifetime(refused).await;
        assert!(lived <= TTL && (10..100).contains(&sent), "{lived:?}, {sent} renewals");
    }

    #[tokio::test(start_paused = true)]
    async fn a_renewal_is_sent_each_third_of_the_ttl() {
        let (_, sent) = session_lifetime(async |_| Ok(None)).await;
        assert!((3600 / 5..3600 / 4).contains(&sent), "{sent}");
    }

    /// The timeout is longer than such a TTL.
    #[tokio::test(start_paused = true)]
    async fn a_session_with_a_short_ttl_is_renewed_in_time() {
        for ttl in [100, 300].map(Duration::from_millis) {
            let (lived, _) = session_lifetime_with(ttl, renewal_timeout(ttl), async |_| Ok(None)).await;
            assert_eq!(lived, Duration::from_secs(3600), "a TTL of {ttl:?}");
        }
    }
}
