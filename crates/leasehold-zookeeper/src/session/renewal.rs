//! Keeps a session alive, and records until when it may be believed.
//!
//! # Implementation
//!
//! 1. One task renews a session. It sends a `sync` at a time. Each acknowledged one goes into the [`RenewalWindow`], whose answer is what
//!    the local deadline counts from. The client sends pings of its own, which keep the connection but are not believed (see the window).
//! 2. A client without a connection doubles its pause after each round over the servers. The pause is about as long as the outage so far: a try that fails
//!    after 5 s is followed by the next one at 10 s. Meanwhile the task renews the session itself, by [short connections](Dialer::touch), which go through
//!    the window too.
//! 3. A session has one connection: a newer one takes it over. So the short ones begin when the client has no connection, or when its `sync` has been unanswered
//!    for so long that the lock is in danger. The one under way is dropped as soon as the client is heard of.
//! 4. A dropped `sync` leaves nothing behind. A dropped short connection may still reach the service and take the session over. The client then loses its
//!    connection, at the latest with its next write, and connects again.
//! 5. *Disconnected* makes the session suspect at once, *connected* sends a `sync` at once.
//! 6. The task ends the session here when the service says that it is over, or when the local deadline passes: then nothing of it may be left
//!    at the service to hold a lock that nobody believes in. The client also gives a session up after 7/5 of the TTL without a connection; then the
//!    session may live at the service until it is [closed](crate::session::extra_client). The task ends when the session does.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use leasehold_core::{LossReason, Timestamp};
use tokio::time::Instant;
use zookeeper_client::{Client, Error, SessionState};

use crate::connection::Connection;
#[cfg(doc)]
use crate::session::extra_client::Dialer;
use crate::session::renewal_window::RenewalWindow;

/// How often a TTL is renewed at least.
const RENEWALS_PER_TTL: u32 = 6;

/// The tick from which on a session cannot be renewed in time: a deadline is up to a tick, an interval and some round trips nearer than the TTL.
pub(crate) fn max_tick(ttl: Duration) -> Duration {
    ttl - 2 * (ttl / RENEWALS_PER_TTL)
}

/// How long after a renewal the next one is sent. The tick is a multiple of it: a renewal counts when another one is sent a tick later.
fn interval(ttl: Duration, tick: Duration) -> Duration {
    let longest = (ttl / RENEWALS_PER_TTL).as_nanos().max(1);
    tick / u32::try_from(tick.as_nanos().div_ceil(longest)).unwrap_or(u32::MAX).max(1)
}

/// Renews the session of `connection` until it ends. `opened_at` is what the TTL counts from at first.
pub(crate) async fn keep_renewed(
    connection: Arc<Connection>,
    ttl: Duration,
    tick: Duration,
    opened_at: Timestamp,
) {
    let interval = interval(ttl, tick);
    // A connected client finds a silent server out first, which it looks for eight times in that time.
    let longest_quiet = |state| match (state, connection.dialer()) {
        (SessionState::SyncConnected, Some(dialer)) => {
            (interval + dialer.silence_timeout * 5 / 4).max(ttl / 3)
        }
        _ => interval,
    };
    let mut renewals = RenewalTracker { window: RenewalWindow::new(tick), renewed_at: opened_at, ttl };
    let mut states = connection.states();
    let mut state = states.state();
    let (mut sync, mut sync_at) = (None, Instant::now());
    let (mut touch, mut touch_at) = (None, Instant::now() + longest_quiet(state));
    loop {
        match state {
            SessionState::SyncConnected | SessionState::Disconnected | SessionState::ConnectedReadOnly => {}
            // The tasks that remove what is left are the service's in all three: the session is over there.
            SessionState::Expired | SessionState::AuthFailed | SessionState::Closed => {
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
                touch_at = Instant::now() + longest_quiet(state);
                if state == SessionState::SyncConnected {
                    (sync, sync_at, touch) = (None, Instant::now(), None);
                } else {
                    connection.liveness.mark_suspect();
                }
            }
            (sent_at, outcome) = wait_response(&mut sync) => {
                (sync, sync_at) = (None, Instant::now() + interval);
                if outcome.is_ok() {
                    sync_at -= connection.liveness.clock().now().saturating_since(sent_at).min(interval);
                    (touch, touch_at) = (None, Instant::now() + longest_quiet(state));
                }
                renewals.handle_response(&connection, outcome, |window, now| window.on_synced(sent_at, now));
            }
            (sent_at, outcome) = wait_response(&mut touch) => {
                (touch, touch_at) = (None, Instant::now() + interval);
                if outcome == Err(Error::SessionExpired) {
                    connection.shut_down(LossReason::SessionEnded);
                    return;
                }
                renewals.handle_response(&connection, outcome, |window, now| window.on_connected(sent_at, now));
            }
            () = tokio::time::sleep_until(sync_at), if sync.is_none() => {
                let Ok(client) = connection.client() else { continue };
                let sent_at = connection.liveness.clock().now();
                // The client keeps it until it has a connection.
                sync = Some(async move { (sent_at, client.sync("/").await) }.boxed());
            }
            () = tokio::time::sleep_until(touch_at), if touch.is_none() && connection.dialer().is_some() => {
                let (Ok(client), Some(dialer)) = (connection.client(), connection.dialer().cloned()) else { continue };
                let (sent_at, session) = (connection.liveness.clock().now(), client.session().clone());
                touch = Some(async move { (sent_at, dialer.touch(session).await) }.boxed());
            }
        }
    }
}

/// When it was sent, and whether it was acknowledged.
type RenewalResponse = (Timestamp, Result<(), Error>);

async fn wait_response(in_flight: &mut Option<BoxFuture<'static, RenewalResponse>>) -> RenewalResponse {
    match in_flight {
        Some(renewal) => renewal.await,
        None => std::future::pending().await,
    }
}

struct RenewalTracker {
    window: RenewalWindow,
    renewed_at: Timestamp,
    ttl: Duration,
}

impl RenewalTracker {
    fn handle_response(
        &mut self,
        connection: &Connection,
        outcome: Result<(), Error>,
        note: impl FnOnce(&mut RenewalWindow, Timestamp) -> Option<Timestamp>,
    ) {
        if outcome.is_err() {
            connection.liveness.mark_suspect();
            return;
        }
        if let Some(proven) = note(&mut self.window, connection.liveness.clock().now()) {
            self.renewed_at = self.renewed_at.max(proven);
        }
        // Also where nothing newer is proven: the service answers, so the session is not suspect.
        connection.liveness.record_renewal(self.renewed_at, self.ttl);
    }
}

/// Proves that the session of a client that was connected before is alive, and since when that counts.
///
/// It takes a tick and two round trips.
pub(crate) async fn prove_alive(
    client: &Client,
    clock: &leasehold_core::Clock,
    tick: Duration,
) -> Result<Timestamp, Error> {
    let mut window = RenewalWindow::new(tick);
    loop {
        let sent_at = clock.now();
        client.sync("/").await?;
        match window.on_synced(sent_at, clock.now()) {
            Some(proven) => return Ok(proven),
            None => tokio::time::sleep(tick).await,
        }
    }
}
