//! The lease of a session.
//!
//! # Renewals
//!
//! One task per session runs the core's [`keep_renewed`] loop.
//!
//! 1. A renewal sends a keep-alive and reads the [session key](super::key) over the same
//!    connection. Both must succeed.
//! 2. If etcd cannot find the lease or the key, the session has ended. Otherwise we use the TTL in
//!    the reply, because etcd's proxy reports the remaining time when it cannot deliver a renewal.
//! 3. When the [`Connection`] fails over, a renewal is sent immediately.
//! 4. A leader renews a lease only if it applies its committed entries within a second
//!    (`waitAppliedIndex` in etcd's source). With a slow disk, it only manages that during brief
//!    windows, so an unanswered renewal is [resent frequently](Lease::resend_interval).
//! 5. Such a leader rejects its own clients sooner than its followers' clients, but still serves
//!    reads. Because a failover would take too long, a slow renewal is [also sent to another
//!    endpoint](Connection::call_hedged) if several are configured.
//! 6. A reply cancels all earlier renewals with an error that the loop ignores. They can no longer
//!    extend the session, but could still trigger a failover.
//!
//! Each renewal has its own stream, so a reply is always matched with the right send time.
//!
//! After the task is dropped, a pending renewal may still extend the lease by its TTL, unless the
//! lease was revoked.
//!
//! # Replaced leaders
//!
//! A keep-alive bypasses Raft, so a leader that hasn't noticed its replacement can acknowledge one
//! while the lease runs out on its successor. The read alone doesn't reveal this, because another
//! member may answer it, or the same member once it has caught up. A keep-alive therefore only
//! counts if its Raft term is at least the read's:
//!
//! 1. The read is linearizable, so a quorum confirmed its leader after the renewal was sent. etcd
//!    fills in its header *after* reading, so its term is at least that leader's.
//! 2. etcd fills in a keep-alive's header *before* it renews the lease or forwards the request, so
//!    the leader that renewed the lease has at least the keep-alive's term.
//! 3. It follows that any later leader was elected after the renewal was sent. A new leader gives
//!    every lease a full TTL, so the lease outlives the local deadline.
//! 4. etcd's proxy passes on both headers, and never serves a linearizable read from its cache. A
//!    reply without a header proves nothing, and is rejected.
//! 5. An ordinary leader change can also fall between the two replies. The member is healthy in
//!    that case, so a rejection causes no failover, and the loop tries again within the resend
//!    interval.

use std::sync::Arc;
use std::time::Duration;

use etcd_client::{LeaseGrantOptions, ResponseHeader};
use leasehold_core::backend::{
    BackendError, BackendErrorKind, Backoff, Clock, LivenessCell, LossReason, RandomSource, Renewal,
    keep_renewed, renewal_timeout,
};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep};

use super::key::SessionKey;
use crate::connection::Connection;
use crate::connection::keep_alive::KeepAliveReply;
use crate::error::{Idempotency, corrupt, unsupported_server};

/// An etcd lease.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Lease {
    pub(crate) id: i64,
    pub(crate) ttl: Duration,
}

impl Lease {
    /// Requests a lease of `ttl`, rounded up to whole seconds. etcd may grant a longer TTL.
    pub(crate) async fn grant(
        connection: &Connection,
        ttl: Duration,
        timeout: Duration,
        clock: &Clock,
    ) -> Result<(Self, Arc<LivenessCell>), BackendError> {
        let has_fraction = ttl.subsec_nanos() > 0;
        let seconds = ttl.as_secs().saturating_add(u64::from(has_fraction)).max(1);
        let seconds = i64::try_from(seconds).unwrap_or(i64::MAX);

        // If the reply is lost, the unused lease expires.
        let ((id, sent_at), granted) = connection
            .call_within(timeout, "opening a session", |server| {
                let mut client = server.lease.clone();
                async move {
                    // Each request needs its own ID, because etcd rejects an ID that is already in
                    // use.
                    let random_63_bits = RandomSource::system().next_u64()? >> 1;
                    let id = random_63_bits.max(1) as i64;

                    let sent_at = clock.now();
                    let granted = client.grant(seconds, Some(LeaseGrantOptions::new().with_id(id))).await?;
                    Ok(((id, sent_at), granted))
                }
            })
            .await?;

        // kine returns the TTL as the ID and doesn't actually store a lease.
        if granted.id() != id {
            return Err(unsupported_server::no_leases_error(&format!(
                "the server at {}",
                connection.endpoint()
            )));
        }

        let ttl = positive_seconds(granted.ttl()).ok_or_else(|| corrupt("opening a session"))?;
        let liveness = Arc::new(LivenessCell::new(clock.clone(), sent_at, ttl));
        Ok((Self { id, ttl }, liveness))
    }

    /// Keeps renewing the lease until the session is lost or the future is dropped.
    pub(crate) async fn keep_renewed(
        self,
        connection: Arc<Connection>,
        liveness: Arc<LivenessCell>,
        key: SessionKey,
    ) {
        let renew_now = Notify::new();
        let mut active = connection.watch_active();
        let renew_after_failover = async {
            while active.changed().await.is_ok() {
                renew_now.notify_one();
                // Pause, because a renewal can itself trigger another failover.
                sleep(self.resend_interval()).await;
            }
        };

        let newest_answered = watch::Sender::new(Instant::now());
        let renew = || async {
            let sent = Instant::now();
            let mut answered = newest_answered.subscribe();
            let renewal = tokio::select! {
                renewal = self.renew(&connection, &key) => renewal?,
                _ = answered.wait_for(|newest| *newest > sent) => {
                    return Err(BackendError::new(BackendErrorKind::Unavailable, "a later renewal was answered"));
                }
            };

            newest_answered.send_modify(|newest| *newest = sent.max(*newest));
            Ok(renewal)
        };

        tokio::select! {
            () = keep_renewed(&liveness, self.ttl, self.resend_interval(), &renew_now, renew) => {}
            () = renew_after_failover => {}
        }
    }

    /// Returns 500 ms at the default TTL, as in etcd's Go client. The interval grows with the TTL,
    /// which limits the number of pending renewals.
    fn resend_interval(&self) -> Duration {
        (self.ttl / 30).max(Duration::from_millis(500)).min(renewal_timeout(self.ttl))
    }

    /// Renews the lease and reads the session's key.
    async fn renew(&self, connection: &Connection, key: &SessionKey) -> Result<Renewal, BackendError> {
        // Give the connection time to fail over from an unresponsive endpoint first.
        let hedge_after = (self.ttl / 15).max(Duration::from_secs(1));

        // A reply that takes longer than the TTL cannot extend the session.
        let renewal = connection.call_hedged(self.ttl, hedge_after, "renewal", |server| {
            let server = server.clone();
            async move {
                let (renewed, found) = tokio::join!(server.keep_alive(self.id), key.read(&server));
                let found = found?;
                let renewed = if found.kvs().is_empty() { KeepAliveReply::UNKNOWN_LEASE } else { renewed? };
                Ok((renewed, found))
            }
        });

        let (renewed, found) = renewal.await?;
        let Some(ttl) = positive_seconds(renewed.seconds) else {
            return Ok(Renewal::Ended(LossReason::SessionEnded));
        };

        let read_term = found.header().map(ResponseHeader::raft_term);
        let is_current = renewed.term.zip(read_term).is_some_and(|(renewed, read)| renewed >= read);
        if !is_current {
            let endpoint = connection.endpoint();
            let message = format!("renewal: etcd at {endpoint}: the reply may be from a replaced leader");
            return Err(BackendError::new(BackendErrorKind::Unavailable, message));
        }
        Ok(Renewal::Granted(ttl))
    }

    /// Revokes the lease, which deletes its keys. Retries transient errors until cancelled.
    pub(crate) async fn revoke(self, connection: &Connection) {
        let mut backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(500));
        loop {
            let revoked = connection
                .call("lease revocation", Idempotency::Idempotent, |server| {
                    let mut client = server.lease.clone();
                    async move { client.revoke(self.id).await }
                })
                .await;

            match revoked {
                Err(error) if error.is_transient() => sleep(backoff.next_delay()).await,
                // The lease is revoked or unknown, or permission is denied.
                _ => return,
            }
        }
    }
}

fn positive_seconds(seconds: i64) -> Option<Duration> {
    let seconds = u64::try_from(seconds).ok()?;
    if seconds == 0 {
        return None;
    }

    // A shorter TTL only moves the local deadline earlier.
    Some(Duration::from_secs(seconds).min(leasehold_core::backend::MAX_SESSION_TIME))
}
