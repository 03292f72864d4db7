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
//!    keep that session until it is [closed](Connection::close). The task exits when the session
//!    ends.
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
use leasehold_core::backend::{BackendError, BackendErrorKind, Clock, LivenessCell, LossReason, Timestamp};
use tokio::time::{Instant, sleep_until};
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
    renewals: RenewalTracker,
    mut learned_tick: Option<BoxFuture<'static, Duration>>,
) {
    let mut client_states = connection.states();
    let state = client_states.state();
    let mut states = pin!(takeover::session_states(&connection, client_states));

    let mut task = RenewalTask::new(&connection, renewals, state);
    let can_touch = connection.dialer().is_some();

    while !task.has_session_ended() {
        tokio::select! {
            biased;
            () = connection.wait_shutdown() => return,
            reason = connection.liveness.lost() => {
                connection.shut_down(reason);
                return;
            }
            Some(state) = states.next() => task.on_state_changed(state),
            tick = wait_response(&mut learned_tick) => {
                learned_tick = None;
                task.on_tick_learned(tick);
            }
            (sent_at, outcome) = wait_response(&mut task.renewal) => task.on_renewal_reply(sent_at, outcome),
            (sent_at, outcome) = wait_response(&mut task.touch) => task.on_touch_reply(sent_at, outcome),
            Some(cause) = task.probe.next() => task.on_probe_finished(cause),
            Some(granted) = task.survey.next() => task.on_ttl_surveyed(granted),
            () = sleep_until(task.renew_at), if task.renewal.is_none() => task.send_renewal(),
            () = sleep_until(task.touch_at), if task.touch.is_none() && can_touch => task.send_touch(),
        }
    }

    // The session has ended, so the service deletes its entries.
    if task.state == SessionState::AuthFailed {
        connection.liveness.end_after(&reauthentication_error());
    }
    connection.shut_down(LossReason::SessionEnded);
}

/// The requests that are in flight, and the times when the next ones are due.
struct RenewalTask<'a> {
    connection: &'a Connection,
    liveness: &'a LivenessCell,
    renewals: RenewalTracker,
    /// The session's state, as last reported by the client or a short connection.
    state: SessionState,
    /// A renewal over the client's own connection.
    renewal: Renewal<NoOp>,
    renew_at: Instant,
    /// A renewal over a short connection, which returns the TTL that the server granted.
    touch: Renewal<Duration>,
    touch_at: Instant,
    /// The requests for the TTL that each server grants.
    survey: FuturesUnordered<BoxFuture<'a, Duration>>,
    /// The searches for the cause of an outage.
    probe: FuturesUnordered<BoxFuture<'static, Option<BackendError>>>,
    known_cause: Option<BackendError>,
}

impl<'a> RenewalTask<'a> {
    fn new(connection: &'a Connection, renewals: RenewalTracker, state: SessionState) -> Self {
        let touch_delay = touch_delay(connection, &renewals, state);
        Self {
            connection,
            liveness: &connection.liveness,
            renewals,
            state,
            renewal: None,
            renew_at: Instant::now(),
            touch: None,
            touch_at: Instant::now() + touch_delay,
            survey: FuturesUnordered::new(),
            probe: FuturesUnordered::new(),
            known_cause: None,
        }
    }

    fn has_session_ended(&self) -> bool {
        match self.state {
            SessionState::SyncConnected | SessionState::Disconnected | SessionState::ConnectedReadOnly => {
                false
            }
            SessionState::Expired | SessionState::AuthFailed | SessionState::Closed => true,
        }
    }

    fn on_state_changed(&mut self, state: SessionState) {
        self.state = state;
        self.reschedule_touch();

        if state == SessionState::SyncConnected {
            self.on_reconnected();
        } else {
            self.on_disconnected();
        }
    }

    /// See steps 3, 5 and 7.
    fn on_reconnected(&mut self) {
        self.renewal = None;
        self.renew_at = Instant::now();
        self.touch = None;
        self.survey.clear();
        self.probe.clear();
        self.known_cause = None;

        if let Some(Dialer { settings, .. }) = self.connection.dialer() {
            for server in &settings.servers {
                self.survey.push(granted_ttl(settings, server, self.renewals.ttl()).boxed());
            }
        }
        self.liveness.mark_reconnected();
    }

    /// See steps 5 and 8.
    fn on_disconnected(&mut self) {
        self.liveness.mark_suspect(None);
        if let Some(dialer) = self.connection.dialer().cloned() {
            self.probe.push(dialer.clone().find_dns_failure().boxed());
            tokio::spawn(async move { dialer.settings.refresh_certificates().await });
        }
    }

    fn on_tick_learned(&mut self, tick: Duration) {
        self.renewals.raise_tick(self.liveness, tick);
        if let Some(warning) = long_tick_warning(tick, self.renewals.ttl()) {
            self.connection.warnings.send_modify(|warnings| warnings.push(warning));
        }
        self.connection.tick_known.cancel();
    }

    fn on_renewal_reply(&mut self, sent_at: Timestamp, outcome: Result<NoOp, Error>) {
        let interval = self.renewals.interval();
        self.renewal = None;
        self.renew_at = Instant::now() + interval;

        match outcome {
            Ok(request) => {
                let round_trip = self.liveness.clock().now().saturating_since(sent_at);
                self.renew_at -= round_trip.min(interval);
                self.touch = None;
                self.reschedule_touch();
                self.renewals.on_renewed(self.liveness, request, sent_at);
            }
            Err(error) => self.renewals.on_failed(self.liveness, renewal_error(error)),
        }
    }

    fn on_touch_reply(&mut self, sent_at: Timestamp, outcome: Result<Duration, Error>) {
        self.touch = None;
        self.touch_at = Instant::now() + self.renewals.interval();

        match outcome {
            Ok(granted) => {
                self.renewals.limit_ttl(self.liveness, granted);
                self.renewals.on_touched(self.liveness, sent_at);
            }
            Err(Error::SessionExpired) => self.state = SessionState::Expired,
            Err(error) => {
                if self.probe.is_empty()
                    && let Some(dialer) = self.connection.dialer()
                {
                    self.probe.push(dialer.clone().find_cause().boxed());
                }

                self.renewals.on_failed(self.liveness, login_error(WHAT, error));
                self.report_known_cause();
            }
        }
    }

    fn on_probe_finished(&mut self, cause: Option<BackendError>) {
        self.known_cause = cause;
        self.report_known_cause();
    }

    fn on_ttl_surveyed(&mut self, granted: Duration) {
        self.renewals.limit_ttl(self.liveness, granted);
    }

    fn send_renewal(&mut self) {
        let Ok(client) = self.connection.client() else { return };
        let node = self.connection.catch_up.node().clone();

        let sent_at = self.liveness.clock().now();
        if self.connection.attempts.is_empty() {
            self.renewals.on_idle(sent_at);
        }
        let request = self.renewals.next_request(sent_at);

        // The client queues the request while disconnected.
        let send = async move { (sent_at, request.send(&client, &node).await.map(|()| request)) };
        self.renewal = Some(send.boxed());
    }

    /// See steps 2 and 3.
    fn send_touch(&mut self) {
        let Ok(client) = self.connection.client() else { return };
        let Some(dialer) = self.connection.dialer().cloned() else { return };

        let sent_at = self.liveness.clock().now();
        let session = client.session().clone();
        let no_op = self.connection.catch_up.no_op();
        let node = self.connection.catch_up.node().clone();
        self.touch = Some(async move { (sent_at, dialer.touch(session, no_op, &node).await) }.boxed());
    }

    fn reschedule_touch(&mut self) {
        self.touch_at = Instant::now() + touch_delay(self.connection, &self.renewals, self.state);
    }

    fn report_known_cause(&self) {
        if self.known_cause.is_some() {
            self.liveness.mark_suspect(self.known_cause.as_ref());
        }
    }
}

/// Returns how long to wait before opening a short connection.
fn touch_delay(connection: &Connection, renewals: &RenewalTracker, state: SessionState) -> Duration {
    let interval = renewals.interval();
    match (state, connection.dialer()) {
        // Let a connected client detect a silent server first. It checks eight times per silence
        // timeout.
        (SessionState::SyncConnected, Some(dialer)) => {
            (interval + dialer.silence_timeout() * 5 / 4).max(renewals.ttl() / 3)
        }
        _ => interval,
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
