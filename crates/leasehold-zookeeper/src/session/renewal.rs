//! Renews a session and extends its local deadline.
//!
//! # Implementation
//!
//! 1. One task per session sends one `sync` at a time. Each acknowledgement goes into the
//!    [`RenewalWindow`], which returns the time the local deadline counts from. The client's own
//!    pings keep the connection open, but do not count as renewals (see the window).
//! 2. A disconnected client doubles its backoff after each pass over the servers, so it waits about
//!    as long as the outage has lasted: after failing at 5 s, it next tries at 10 s. In the
//!    meantime, the task renews the session over [short connections](Dialer::touch), which are also
//!    recorded in the window.
//! 3. Because a new connection takes the session over from the previous one, short connections are
//!    only made if the client is disconnected or a `sync` is so late that locks are at risk. A
//!    pending short connection is dropped when the client reconnects or a `sync` succeeds.
//! 4. Dropping a `sync` is harmless. A dropped short connection may still take over the session, in
//!    which case the client loses its connection, no later than its next write, and reconnects.
//! 5. When the client disconnects, the task immediately marks the session as suspect and reloads
//!    the certificates for the next connection attempts. When it reconnects, the task immediately
//!    sends a `sync`.
//! 6. The task shuts the session down when the service reports that it has ended, or when the local
//!    deadline passes. Otherwise the entries of lost locks would keep blocking waiters. The client
//!    also abandons a session after 7/5 of the TTL without a connection, though the service may
//!    keep that session until it is [closed](crate::session::extra_client). The task exits when the
//!    session ends.
//! 7. A restarted server may grant a shorter TTL than the deadline assumes, so every reconnect
//!    starts a [survey](crate::connection::survey). If it finds a shorter TTL, the deadline moves
//!    earlier and later renewals are ignored. The next session then gets timers that match the new
//!    TTL.
//! 8. When a short connection fails, a probe looks for the cause. DNS is probed as soon as the
//!    client disconnects, because a slow lookup would delay that failure. Probes never hold up a
//!    renewal.
//! 9. Short connections use newer addresses, so they can succeed while the client keeps failing to
//!    connect. The client would then abandon a live session, and every lock would be lost without
//!    warning. To make sure that the deadline comes first, a renewal's time is capped at 2/5 of the
//!    TTL after the client's last contact.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use leasehold_core::backend::{BackendError, BackendErrorKind, LossReason, Timestamp};
use tokio::time::Instant;
use zookeeper_client::{Client, Error, SessionState};

use crate::connection::Connection;
use crate::connection::survey::granted_ttl;
use crate::error::{Idempotency, backend_error};
use crate::session::extra_client::Dialer;
use crate::session::renewal_window::RenewalWindow;

/// The minimum number of renewals per TTL.
const RENEWALS_PER_TTL: u32 = 6;

/// Returns the exclusive upper limit for the tick. The deadline can lag by a tick, a renewal
/// interval and a few round trips, which must all fit into the TTL.
pub(crate) fn max_tick(ttl: Duration) -> Duration {
    ttl - 2 * (ttl / RENEWALS_PER_TTL)
}

/// Returns the minimum time that a healthy session has left before its deadline, ignoring round
/// trips.
pub(crate) fn min_remaining(ttl: Duration, tick: Duration) -> Duration {
    ttl.saturating_sub(tick + interval(ttl, tick))
}

/// Returns the renewal interval. It divides the tick evenly, because each renewal is proven by the
/// one sent a tick later.
fn interval(ttl: Duration, tick: Duration) -> Duration {
    let longest = (ttl / RENEWALS_PER_TTL).as_nanos().max(1);
    let renewals_per_tick = u32::try_from(tick.as_nanos().div_ceil(longest)).unwrap_or(u32::MAX);
    tick / renewals_per_tick.max(1)
}

/// Renews the session until it ends. `window` contains the renewals so far. The first deadline is
/// measured from `opened_at`.
pub(crate) async fn keep_renewed(
    connection: Arc<Connection>,
    ttl: Duration,
    window: RenewalWindow,
    opened_at: Timestamp,
) {
    let interval = interval(ttl, window.tick());
    // Let a connected client detect a silent server first. It checks eight times per silence
    // timeout.
    let touch_delay = |state| match (state, connection.dialer()) {
        (SessionState::SyncConnected, Some(dialer)) => {
            (interval + dialer.silence_timeout() * 5 / 4).max(ttl / 3)
        }
        _ => interval,
    };

    let mut renewals = RenewalTracker::new(window, opened_at, ttl);
    let mut survey = FuturesUnordered::new();
    let mut probe = FuturesUnordered::new();
    let mut known_cause: Option<BackendError> = None;
    let mut states = connection.states();
    let mut state = states.state();

    let mut sync: Renewal<()> = None;
    let mut sync_at = Instant::now();
    let mut touch: Renewal<Duration> = None;
    let mut touch_at = Instant::now() + touch_delay(state);

    loop {
        match state {
            SessionState::SyncConnected | SessionState::Disconnected | SessionState::ConnectedReadOnly => {}
            // The session has ended, so the service deletes its entries.
            SessionState::Expired | SessionState::AuthFailed | SessionState::Closed => {
                if state == SessionState::AuthFailed {
                    connection.liveness.end_after(&reauthentication_error());
                }
                connection.shut_down(LossReason::SessionEnded);
                return;
            }
        }

        tokio::select! {
            biased;
            () = connection.wait_shutdown() => return,
            reason = connection.liveness.lost() => {
                connection.shut_down(reason);
                return;
            }
            changed = states.changed() => {
                state = changed;
                touch_at = Instant::now() + touch_delay(state);

                if state == SessionState::SyncConnected {
                    sync = None;
                    sync_at = Instant::now();
                    touch = None;
                    survey.clear();
                    probe.clear();
                    known_cause = None;

                    if let Some(Dialer { settings, .. }) = connection.dialer() {
                        for server in &settings.servers {
                            survey.push(granted_ttl(settings, server, ttl));
                        }
                    }
                    connection.liveness.mark_reconnected();
                } else {
                    connection.liveness.mark_suspect(None);
                    if let Some(dialer) = connection.dialer().cloned() {
                        probe.push(dialer.clone().find_dns_failure().boxed());
                        tokio::spawn(async move { dialer.settings.refresh_certificates().await });
                    }
                }
            }
            (sent_at, outcome) = wait_response(&mut sync) => {
                sync = None;
                sync_at = Instant::now() + interval;

                if outcome.is_ok() {
                    renewals.client_contact = sent_at;
                    let round_trip = connection.liveness.clock().now().saturating_since(sent_at);
                    sync_at -= round_trip.min(interval);
                    touch = None;
                    touch_at = Instant::now() + touch_delay(state);
                }

                renewals.handle_response(&connection, outcome, |window, now| window.on_synced(sent_at, now));
            }
            (sent_at, outcome) = wait_response(&mut touch) => {
                touch = None;
                touch_at = Instant::now() + interval;
                if outcome == Err(Error::SessionExpired) {
                    connection.shut_down(LossReason::SessionEnded);
                    return;
                }

                let has_failed = outcome.is_err();
                if has_failed && probe.is_empty() && let Some(dialer) = connection.dialer() {
                    probe.push(dialer.clone().find_cause().boxed());
                }

                if let Ok(granted) = outcome {
                    renewals.limit_ttl(&connection, granted);
                }
                let outcome = outcome.map(drop);
                renewals.handle_response(&connection, outcome, |window, now| window.on_connected(sent_at, now));

                if has_failed && known_cause.is_some() {
                    connection.liveness.mark_suspect(known_cause.as_ref());
                }
            }
            Some(cause) = probe.next() => {
                known_cause = cause;
                if known_cause.is_some() {
                    connection.liveness.mark_suspect(known_cause.as_ref());
                }
            }
            Some(granted) = survey.next() => renewals.limit_ttl(&connection, granted),
            () = tokio::time::sleep_until(sync_at), if sync.is_none() => {
                let Ok(client) = connection.client() else { continue };
                let sent_at = connection.liveness.clock().now();
                // The client queues the request while disconnected.
                sync = Some(async move { (sent_at, client.sync("/").await) }.boxed());
            }
            () = tokio::time::sleep_until(touch_at), if touch.is_none() && connection.dialer().is_some() => {
                let Ok(client) = connection.client() else { continue };
                let Some(dialer) = connection.dialer().cloned() else { continue };

                let sent_at = connection.liveness.clock().now();
                let session = client.session().clone();
                touch = Some(async move { (sent_at, dialer.touch(session).await) }.boxed());
            }
        }
    }
}

/// A running renewal, which returns its send time and outcome.
type Renewal<T> = Option<BoxFuture<'static, (Timestamp, Result<T, Error>)>>;

async fn wait_response<T>(in_flight: &mut Option<BoxFuture<'static, T>>) -> T {
    match in_flight {
        Some(renewal) => renewal.await,
        None => std::future::pending().await,
    }
}

fn renewal_error(error: Error) -> BackendError {
    backend_error("renewal", Idempotency::ReadOnly, error)
}

/// Returns the error for credentials that a server used to accept.
fn reauthentication_error() -> BackendError {
    let remedy = "check whether the password has changed; a server that enforces SASL also refuses most \
                  reconnections, because of a bug in zookeeper-client";
    renewal_error(Error::AuthFailed).with_remedy(BackendErrorKind::Unauthenticated, remedy)
}

struct RenewalTracker {
    window: RenewalWindow,
    renewed_at: Timestamp,
    /// The send time of the main client's last answered renewal.
    client_contact: Timestamp,
    ttl: Duration,
    is_shortened: bool,
}

impl RenewalTracker {
    fn new(window: RenewalWindow, opened_at: Timestamp, ttl: Duration) -> Self {
        Self { window, renewed_at: opened_at, client_contact: opened_at, ttl, is_shortened: false }
    }

    fn limit_ttl(&mut self, connection: &Connection, granted: Duration) {
        if granted < self.ttl {
            self.is_shortened = true;
            connection.liveness.shorten(self.renewed_at, granted);
        }
    }

    fn handle_response(
        &mut self,
        connection: &Connection,
        outcome: Result<(), Error>,
        record: impl FnOnce(&mut RenewalWindow, Timestamp) -> Option<Timestamp>,
    ) {
        if self.is_shortened {
            let kind = BackendErrorKind::InvalidConfig;
            let remedy = "give all servers the same maxSessionTimeout";
            let error =
                BackendError::new(kind, "a server now grants a shorter TTL").with_remedy(kind, remedy);
            return connection.liveness.mark_suspect(Some(&error));
        }

        if let Err(error) = outcome {
            return connection.liveness.mark_suspect(Some(&renewal_error(error)));
        }

        let latest = self.client_contact + self.ttl * 2 / 5;
        if self.renewed_at >= latest {
            let message = "renewal: short connections succeed, but the session's client cannot reconnect";
            let kind = BackendErrorKind::Unavailable;
            let error = BackendError::new(kind, message)
                .with_remedy(kind, "check DNS, and list each server by its own name");
            return connection.liveness.mark_suspect(Some(&error));
        }

        let proven = record(&mut self.window, connection.liveness.clock().now());
        if let Some(proven) = proven {
            self.renewed_at = self.renewed_at.max(proven.min(latest));
        }

        // Even without a newer proof, the reply shows that the session is not suspect.
        connection.liveness.record_renewal(self.renewed_at, self.ttl);
    }
}

/// Proves that an existing client's session is alive. Returns the time from which the TTL is
/// measured, along with the renewals that later deadlines will be based on.
///
/// Takes a tick and a few round trips.
pub(crate) async fn prove_alive(
    client: &Client,
    clock: &leasehold_core::backend::Clock,
    tick: Duration,
) -> Result<(Timestamp, RenewalWindow), Error> {
    let mut window = RenewalWindow::new(tick);
    loop {
        let sent_at = clock.now();
        client.sync("/").await?;

        match window.on_synced(sent_at, clock.now()) {
            Some(proven) => return Ok((proven, window)),
            None => tokio::time::sleep(interval(client.session_timeout(), tick)).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use leasehold_core::backend::Clock;

    use super::*;

    #[test]
    fn a_healthy_session_never_drops_below_min_remaining() {
        let tick = Duration::from_secs(2);
        for ttl in [3100, 4000, 5000, 6000, 15_000, 40_000].map(Duration::from_millis) {
            let mut window = RenewalWindow::new(tick);
            let opened_at = Clock::manual().0.now();
            // A timer is always a little late.
            let pace = interval(ttl, tick) + Duration::from_micros(1);
            let mut proven = opened_at;
            for now in (0..100).map(|renewal| opened_at + pace * renewal) {
                let remaining = (proven + ttl).saturating_since(now) + Duration::from_millis(1);
                assert!(remaining >= min_remaining(ttl, tick), "{remaining:?} of {ttl:?}");
                proven = window.on_synced(now, now).unwrap_or(proven);
            }
        }
    }
}
