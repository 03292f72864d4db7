//! Determines the servers' `tickTime`, which the protocol doesn't report.
//!
//! # Implementation
//!
//! 1. By default, servers grant TTLs of between 2 and 20 ticks. An operator who changes these
//!    limits usually raises one of them, so we ask for a very long and a very short session, and
//!    use the smaller of the two estimates.
//! 2. We never go below [`ASSUMED_TICK`], so the second request is skipped if the first estimate
//!    doesn't exceed it.
//! 3. A backend's sessions share the result. One session at a time runs the probe, retrying until
//!    it succeeds. If that session ends first, the next one starts over.
//! 4. The probe's sessions own no nodes. Each one connects in a task of its own, so it is closed
//!    even if the probe has been dropped.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::backend::{Backoff, Finding, Severity};
use tokio::sync::OnceCell;
use tokio::time::sleep;
use zookeeper_client::Error;

use crate::client::ensemble::ClientSettings;
use crate::client::extra_client::Dialer;
use crate::client::spawner::connect_on_tokio;

/// The tick that we assume unless the servers' tick is known to be longer. ZooKeeper's sample
/// configuration uses 2 s, and its documentation 3 s.
const ASSUMED_TICK: Duration = Duration::from_secs(3);

/// The longest TTL that fits into a connection request.
const MAX_TTL: Duration = Duration::from_millis(i32::MAX as u64);

/// Keeps the probe out of the way of a session's first requests, and spares short-lived programs
/// from running it. The tick doesn't matter before the deadline is first extended.
const PROBE_DELAY: Duration = Duration::from_secs(1);

/// Returns the tick to use until the servers' tick is known.
pub(crate) fn assumed_tick(ttl: Duration) -> Duration {
    usable_tick(ASSUMED_TICK, ttl)
}

/// Limits an estimate to half of a granted TTL, because servers grant at least two ticks.
fn usable_tick(estimate: Duration, ttl: Duration) -> Duration {
    estimate.max(ASSUMED_TICK).min(ttl / 2)
}

/// Returns a warning if a learned tick takes up more of the TTL than it does with the defaults,
/// which leaves the session less time to survive a failover.
pub(crate) fn long_tick_warning(tick: Duration, ttl: Duration) -> Option<Finding> {
    if tick <= ASSUMED_TICK.max(ttl / 10) {
        return None;
    }

    Some(Finding::new(
        Severity::Warning,
        format!(
            "the servers' session limits suggest a tickTime of {tick:?}, so with a TTL of {ttl:?}, locks \
             may not survive a failover"
        ),
        format!(
            "raise the TTL to {:?}, or if their tickTime is shorter, set the tick option to it",
            tick * 10
        ),
    ))
}

/// A backend's estimate of the servers' tick.
#[derive(Clone, Default)]
pub(crate) struct TickProbe(Arc<OnceCell<Duration>>);

impl TickProbe {
    /// Waits for the estimate, and returns the tick for the session that `dialer` belongs to.
    pub(crate) async fn learn(self, dialer: Dialer) -> Duration {
        let Dialer { settings, ttl } = &dialer;
        let probe = async || {
            sleep(PROBE_DELAY).await;
            estimate(*ttl, |requested| granted_ttl(settings, requested)).await
        };

        usable_tick(*self.0.get_or_init(probe).await, *ttl)
    }
}

/// Estimates the tick of servers that have granted `ttl`. `grant` asks them for another session.
async fn estimate<F: Future<Output = Duration>>(ttl: Duration, grant: impl Fn(Duration) -> F) -> Duration {
    // `ttl` is at least two ticks, so this is at least twenty.
    let longest = grant((ttl * 10).min(MAX_TTL)).await;
    if longest / 20 <= ASSUMED_TICK {
        return ASSUMED_TICK;
    }

    // The client's timeouts scale with the TTL, so don't ask for less than we need to know.
    let shortest = grant(ASSUMED_TICK * 2).await;
    (longest / 20).min(shortest / 2)
}

/// Asks for a session with `ttl` until any server answers, and returns the TTL that it granted.
async fn granted_ttl(settings: &ClientSettings, ttl: Duration) -> Duration {
    let connect = |connect_string: String| {
        let connector = settings.connector(ttl);
        let connecting = tokio::spawn(async move { connect_on_tokio(connector, &connect_string).await });
        async { connecting.await.unwrap_or(Err(Error::ClientClosed)) }
    };

    let mut backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(60));
    loop {
        settings.refresh_certificates().await;
        let connected = settings.connect_to_any(connect).await;
        if let Ok(client) = connected {
            return client.session_timeout();
        }

        sleep(backoff.next_delay()).await;
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::ready;

    use super::*;

    #[test]
    fn the_assumed_tick_is_never_more_than_half_the_ttl() {
        assert_eq!(assumed_tick(Duration::from_secs(10)), Duration::from_secs(3));
        assert_eq!(assumed_tick(Duration::from_secs(4)), Duration::from_secs(2));
    }

    #[test]
    fn only_a_long_tick_with_a_short_ttl_causes_a_warning() {
        let warns =
            |tick, ttl| long_tick_warning(Duration::from_secs(tick), Duration::from_secs(ttl)).is_some();

        assert!(warns(15, 30));
        assert!(!warns(15, 150) && !warns(3, 30) && !warns(3, 6));
    }

    #[tokio::test]
    async fn the_estimate_is_not_misled_by_one_raised_limit() {
        // The servers' shortest and longest TTL, the tick that we use and the number of probes.
        for (shortest, longest, tick, probes) in [
            (1, 10, 3, 1),
            (4, 40, 3, 1),
            (20, 200, 10, 2),
            (60, 600, 30, 2),
            (4, 3_600, 3, 2),
            (20, 3_600, 10, 2),
            (30, 40, 3, 1),
            (60, 200, 10, 2),
        ] {
            let grant =
                |ttl: Duration| ttl.clamp(Duration::from_secs(shortest), Duration::from_secs(longest));
            let ttl = grant(Duration::from_secs(30));
            let count = Cell::new(0);

            let estimate = estimate(ttl, |requested| {
                count.set(count.get() + 1);
                ready(grant(requested))
            });
            let found = usable_tick(estimate.await, ttl);

            assert_eq!((found, count.get()), (Duration::from_secs(tick), probes), "{shortest} to {longest}");
        }
    }
}
