//! Sending renewals, and leaving a connection on which they don't succeed.
//!
//! # Implementation
//!
//! 1. Without Redis replicas, a late renewal means that the connection is probably dead, so we
//!    discard it.
//! 2. A renewal that the Redis replicas don't confirm may be the only sign that the primary has
//!    been replaced, but they may also just be away. We therefore look up the primary again, and
//!    keep the old connection until a new one is ready. Using it is safe, because only confirmed
//!    renewals count.
//! 3. A replacement only takes effect if no other connection has been made in the meantime.
//! 4. Attempts to replace a connection are spaced in time rather than taking a lock, so one that
//!    hangs or is dropped doesn't prevent the next.

use std::pin::pin;
use std::time::Duration;

use futures::FutureExt;
use leasehold_core::backend::{BackendError, BackendErrorKind, renewal_timeout};
use tokio::time::{Instant, timeout};

use super::replication::{Lane, Receipt};
use super::server::ServerConnection;
use super::{Call, Connection, Reply};

impl Connection {
    /// Runs a renewal script and waits up to `ttl` for the reply. If the reply `is_extended`, the
    /// Redis replicas must confirm it within that time too. If they don't, or after the [renewal
    /// timeout](renewal_timeout), later requests use a new connection.
    pub(crate) async fn renew(
        &self,
        ttl: Duration,
        call: &Call<'_>,
        is_extended: fn(&Reply) -> bool,
    ) -> Result<Reply, BackendError> {
        // Give up shortly before the next renewal, which must use a new connection.
        let renewal_time_limit = renewal_timeout(ttl).mul_f32(0.9);
        let connect_timeout = self.connect_timeout.min(ttl / 2).max(renewal_time_limit);
        let server = self.get_or_connect_within(call.what, connect_timeout, renewal_time_limit).await?;

        let mut answer = pin!(async {
            let deadline = Instant::now() + ttl;
            let (reply, connection) = self.run_script(ttl, call, Some(Lane::Renewals)).await?;
            if is_extended(&reply) {
                Receipt { connection, deadline }.wait(call.what, BackendErrorKind::Unavailable).await?;
            }
            Ok(reply)
        });
        let timely_answer = timeout(renewal_time_limit, &mut answer).await;

        let replace = || Box::pin(self.replace(&server, call.what, connect_timeout, renewal_time_limit));
        match timely_answer {
            Ok(Err(error)) if self.needs_replicas() => {
                replace().await;
                Err(error)
            }
            Ok(answer) => answer,
            Err(_) if self.needs_replicas() => {
                let replaced = replace().shared();
                let answer = tokio::select! {
                    answer = &mut answer => answer,
                    () = replaced.clone() => answer.await,
                };
                if answer.is_err() {
                    replaced.await;
                }
                answer
            }
            Err(_) => {
                self.discard(server.generation);
                answer.await
            }
        }
    }

    /// Tries to replace `old` with a new connection to the primary within `time_limit`. Does
    /// nothing if the previous attempt started less than `spacing` ago.
    async fn replace(&self, old: &ServerConnection, what: &str, time_limit: Duration, spacing: Duration) {
        let is_current = self.usable_server().is_some_and(|current| current.generation == old.generation);
        if !is_current {
            return;
        }
        let is_due = old.begin_replacement(spacing);
        if !is_due {
            return;
        }

        old.candidates.mark_bad(&old.endpoint);
        let connect = async {
            let (candidates, endpoint, opened) =
                self.topology.connect(&self.dialer, what, time_limit).await?;
            let new = ServerConnection::new(old.generation + 1, endpoint, candidates, opened);
            new.wait_connection(Lane::Renewals, &self.dialer, what, self.request_timeout).await?;
            Ok::<_, BackendError>(new)
        };
        let Ok(Ok(new)) = timeout(time_limit, connect).await else { return };

        let mut current = self.current.lock();
        if self.generation() == old.generation {
            self.install(&mut current, new);
        }
    }
}
