//! Renews a session and extends its local deadline.
//!
//! # Implementation
//!
//! 1. One task per session sends one renewal at a time. The [`RenewalTracker`] chooses the request,
//!    and derives the local deadline from the replies. The client's own pings keep the connection
//!    open, but do not count as renewals (see [`RenewalWindow`]).
//! 2. A disconnected client doubles its backoff after each pass over the servers, so it waits about
//!    as long as the outage has lasted: after failing at 5 s, it next tries at 10 s. In the
//!    meantime, the task renews the session over [short connections](Dialer::touch), which the
//!    tracker also counts.
//! 3. Because a new connection takes the session over from the previous one, short connections are
//!    only made if the client is disconnected or a renewal is so late that locks are at risk. A
//!    pending short connection is dropped when the client reconnects or its renewal succeeds.
//! 4. Dropping a renewal is harmless. A dropped short connection may still take over the session,
//!    in which case the client loses its connection, no later than its next write, and reconnects.
//! 5. When the client disconnects, the task immediately marks the session as suspect and reloads
//!    the certificates for the next connection attempts. When it reconnects, the task immediately
//!    sends a renewal.
//! 6. The task shuts the session down when the service reports that it has ended, or when the local
//!    deadline passes. Otherwise the entries of lost locks would keep blocking waiters. The client
//!    also abandons a session after 7/5 of the TTL without a connection, though the service may
//!    keep that session until it is [closed](crate::client::extra_client). The task exits when the
//!    session ends.
//! 7. A restarted server may grant a shorter TTL than the deadline assumes, so every reconnect
//!    starts a [survey](crate::client::survey). If it finds a shorter TTL, the deadline moves
//!    earlier and later renewals are ignored. The next session then gets timers that match the new
//!    TTL.
//! 8. When a short connection fails, a probe looks for the cause. DNS is probed as soon as the
//!    client disconnects, because a slow lookup would delay that failure. Probes never hold up a
//!    renewal.
//! 9. Short connections use newer addresses, so they can succeed while the client keeps failing to
//!    connect. The client would then abandon a live session, and every lock would be lost without
//!    warning. To make sure that the deadline comes first, a renewal's time is capped at 2/5 of the
//!    TTL after the client's last contact.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use leasehold_core::backend::{BackendError, BackendErrorKind, Clock, LossReason, Timestamp};
use tokio::time::Instant;
use zookeeper_client::{Client, Error, SessionState};

use crate::client::NoOp;
use crate::client::extra_client::Dialer;
use crate::client::survey::granted_ttl;
use crate::connection::{Connection, takeover};
use crate::error::{Idempotency, backend_error, login_error};
use crate::renewal::tick::long_tick_warning;
use crate::renewal::tracker::{RenewalTracker, interval};
use crate::renewal::window::RenewalWindow;

const WHAT: &str = "renewal";

/// Renews the session until it ends. `learned_tick` provides the servers' tick, unless `renewals`
/// already has the final value.
pub(crate) async fn keep_renewed(
    connection: Arc<Connection>,
    mut renewals: RenewalTracker,
    mut learned_tick: Option<BoxFuture<'static, Duration>>,
) {
    let liveness = &*connection.liveness;
    let ttl = renewals.ttl();
    // Let a connected client detect a silent server first. It checks eight times per silence
    // timeout.
    let touch_delay = |state, interval: Duration| match (state, connection.dialer()) {
        (SessionState::SyncConnected, Some(dialer)) => {
            (interval + dialer.silence_timeout() * 5 / 4).max(ttl / 3)
        }
        _ => interval,
    };

    let mut survey = FuturesUnordered::new();
    let mut probe = FuturesUnordered::new();
    let mut known_cause: Option<BackendError> = None;
    let mut client_states = connection.states();
    let mut state = client_states.state();
    let mut states = pin!(takeover::session_states(&connection, client_states));

    let mut renewal: Renewal<NoOp> = None;
    let mut renew_at = Instant::now();
    let mut touch: Renewal<Duration> = None;
    let mut touch_at = Instant::now() + touch_delay(state, renewals.interval());

    loop {
        match state {
            SessionState::SyncConnected | SessionState::Disconnected | SessionState::ConnectedReadOnly => {}
            // The session has ended, so the service deletes its entries.
            SessionState::Expired | SessionState::AuthFailed | SessionState::Closed => {
                if state == SessionState::AuthFailed {
                    liveness.end_after(&reauthentication_error());
                }
                connection.shut_down(LossReason::SessionEnded);
                return;
            }
        }

        let interval = renewals.interval();
        tokio::select! {
            biased;
            () = connection.wait_shutdown() => return,
            reason = liveness.lost() => {
                connection.shut_down(reason);
                return;
            }
            Some(changed) = states.next() => {
                state = changed;
                touch_at = Instant::now() + touch_delay(state, interval);

                if state == SessionState::SyncConnected {
                    renewal = None;
                    renew_at = Instant::now();
                    touch = None;
                    survey.clear();
                    probe.clear();
                    known_cause = None;

                    if let Some(Dialer { settings, .. }) = connection.dialer() {
                        for server in &settings.servers {
                            survey.push(granted_ttl(settings, server, ttl));
                        }
                    }
                    liveness.mark_reconnected();
                } else {
                    liveness.mark_suspect(None);
                    if let Some(dialer) = connection.dialer().cloned() {
                        probe.push(dialer.clone().find_dns_failure().boxed());
                        tokio::spawn(async move { dialer.settings.refresh_certificates().await });
                    }
                }
            }
            tick = wait_response(&mut learned_tick) => {
                learned_tick = None;
                renewals.raise_tick(liveness, tick);
                if let Some(warning) = long_tick_warning(tick, ttl) {
                    connection.warnings.send_modify(|warnings| warnings.push(warning));
                }
                connection.tick_known.cancel();
            }
            (sent_at, outcome) = wait_response(&mut renewal) => {
                renewal = None;
                renew_at = Instant::now() + interval;

                match outcome {
                    Ok(request) => {
                        let round_trip = liveness.clock().now().saturating_since(sent_at);
                        renew_at -= round_trip.min(interval);
                        touch = None;
                        touch_at = Instant::now() + touch_delay(state, interval);
                        renewals.on_renewed(liveness, request, sent_at);
                    }
                    Err(error) => renewals.on_failed(liveness, renewal_error(error)),
                }
            }
            (sent_at, outcome) = wait_response(&mut touch) => {
                touch = None;
                touch_at = Instant::now() + interval;

                match outcome {
                    Ok(granted) => {
                        renewals.limit_ttl(liveness, granted);
                        renewals.on_touched(liveness, sent_at);
                    }
                    Err(Error::SessionExpired) => {
                        connection.shut_down(LossReason::SessionEnded);
                        return;
                    }
                    Err(error) => {
                        if probe.is_empty() && let Some(dialer) = connection.dialer() {
                            probe.push(dialer.clone().find_cause().boxed());
                        }

                        renewals.on_failed(liveness, login_error(WHAT, error));
                        if known_cause.is_some() {
                            liveness.mark_suspect(known_cause.as_ref());
                        }
                    }
                }
            }
            Some(cause) = probe.next() => {
                known_cause = cause;
                if known_cause.is_some() {
                    liveness.mark_suspect(known_cause.as_ref());
                }
            }
            Some(granted) = survey.next() => renewals.limit_ttl(liveness, granted),
            () = tokio::time::sleep_until(renew_at), if renewal.is_none() => {
                let Ok(client) = connection.client() else { continue };
                let node = connection.catch_up.node().clone();

                let sent_at = liveness.clock().now();
                if connection.attempts.is_empty() {
                    renewals.on_idle(sent_at);
                }
                let request = renewals.next_request(sent_at);

                // The client queues the request while disconnected.
                let send = async move { (sent_at, request.send(&client, &node).await.map(|()| request)) };
                renewal = Some(send.boxed());
            }
            () = tokio::time::sleep_until(touch_at), if touch.is_none() && connection.dialer().is_some() => {
                let Ok(client) = connection.client() else { continue };
                let Some(dialer) = connection.dialer().cloned() else { continue };

                let sent_at = liveness.clock().now();
                let session = client.session().clone();
                let no_op = connection.catch_up.no_op();
                let node = connection.catch_up.node().clone();
                touch = Some(async move { (sent_at, dialer.touch(session, no_op, &node).await) }.boxed());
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
    backend_error(WHAT, Idempotency::ReadOnly, error)
}

/// Returns the error for credentials that a server used to accept.
fn reauthentication_error() -> BackendError {
    let remedy = "check whether the password has changed; with from_client, a server that enforces SASL \
                  also refuses most reconnections";
    login_error(WHAT, Error::AuthFailed).with_remedy(BackendErrorKind::Unauthenticated, remedy)
}

/// Proves that an existing client's session is alive. Returns the time from which the TTL is
/// measured, along with the renewals that later deadlines will be based on.
///
/// Takes a tick and a few round trips.
pub(crate) async fn prove_alive(
    client: &Client,
    clock: &Clock,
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
