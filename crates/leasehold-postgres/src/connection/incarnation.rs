//! Protects locks and tokens from a server that has forgotten its latest commits.
//!
//! # Implementation
//!
//! 1. An *incarnation* is a running server together with the files of leasehold's sequence and
//!    registers, so a restart, a failover and a restore each start a new one. A row in
//!    `leasehold.registers` describes the last incarnation that a client saw.
//! 2. A session [checks the row](IncarnationCheck::call) when it opens, and whenever a new
//!    connection reaches another server, before that connection carries any request. Behind a
//!    pooler, the server can change without a reconnection, so each request
//!    [fails](same_server_sql) if that has happened, which replaces the connection.
//! 3. The first connection to a new incarnation moves the sequence to the clock, while the others
//!    wait. The sequence starts at the clock and no server draws a number per microsecond, so this
//!    passes every number that was forgotten. Going any further would break that argument for the
//!    next restore.
//! 4. If the timeline has changed, a holder may have been forgotten, or its session may wrongly
//!    look expired. A synchronous standby doesn't rule this out, because the promoted one may be
//!    another. The old primary stopped before the promotion, so that holder's deadline is at most a
//!    TTL later. A session therefore [grants nothing](IncarnationCheck::allow_grant) until its own
//!    TTL has passed since the promotion. Renewals, releases and registers go on. A holder that
//!    reconnects sooner finds out about its loss by reconciling, so during the delay it only renews
//!    if it also has the connection for that.
//! 5. Without a row there is nothing to compare with, so a new database never waits.
//! 6. The check is idempotent, and its result doesn't depend on storing the row. If the row is lost
//!    or can't be written, the next session advances the sequence again and assumes a later
//!    promotion. A role that can't advance the sequence or read the timeline leaves that part of
//!    the row for another role.
//!
//! A dropped check belongs to a connection that is never used.

use std::time::Duration;

use leasehold_core::backend::sync::Mutex;
use leasehold_core::backend::{BackendError, BackendErrorKind, Finding, Severity};
use tokio::time::Instant;
use tokio_postgres::SimpleQueryRow;

use super::Call;
use crate::reply::Reply;
use crate::sql::sql;

const WHAT: &str = "checking for a failover";

/// What a session has learned from its checks.
#[derive(Default)]
pub(crate) struct IncarnationCheck(Mutex<Findings>);

#[derive(Default)]
struct Findings {
    /// The [id](super::dialer::Instance::id) of the server that was checked last.
    instance_id: Option<String>,
    has_timeline: bool,
    /// The time by which every forgotten holder has lost its lock.
    grants_from: Option<Instant>,
}

impl IncarnationCheck {
    /// Returns the request whose reply goes to [`Self::record`].
    pub(super) fn call() -> Call {
        Call::repeatable(WHAT, include_str!("incarnation.sql").to_owned())
    }

    /// Returns `true` if the last check reached this server.
    pub(super) fn covers(&self, instance_id: &str) -> bool {
        self.0.lock().instance_id.as_deref() == Some(instance_id)
    }

    /// Records a server's reply to a check. `grant_delay` is how long to wait after a promotion.
    pub(super) fn record(
        &self,
        instance_id: &str,
        rows: &[SimpleQueryRow],
        grant_delay: Duration,
    ) -> Result<(), BackendError> {
        let reply = Reply::of_call(WHAT, rows)?;
        let since_promotion = Duration::from_micros(reply.number(1)?);
        let grants_from = grant_delay.checked_sub(since_promotion).map(|left| Instant::now() + left);

        let mut findings = self.0.lock();
        findings.instance_id = Some(instance_id.to_owned());
        findings.has_timeline = reply.is_true();
        findings.grants_from = findings.grants_from.max(grants_from);
        Ok(())
    }

    /// Returns a warning if the last check couldn't read the timeline, whatever the reason.
    pub(crate) fn timeline_warning(&self) -> Option<Finding> {
        if self.0.lock().has_timeline {
            return None;
        }

        Some(Finding::new(
            Severity::Warning,
            "this role can't recognise a promoted standby, so a failover can give a lock two holders",
            "grant it EXECUTE on pg_current_wal_lsn and pg_walfile_name; if the service doesn't support \
             them, make sure that its failovers keep every commit",
        ))
    }

    /// Returns how much longer grants are delayed.
    pub(crate) fn remaining_delay(&self) -> Duration {
        let grants_from = self.0.lock().grants_from;
        grants_from.map_or(Duration::ZERO, |time| time.saturating_duration_since(Instant::now()))
    }

    /// Fails with `Unavailable` while a forgotten holder may still have a lock.
    pub(crate) fn allow_grant(&self, endpoint: &str) -> Result<(), BackendError> {
        let left = self.remaining_delay();
        if left.is_zero() {
            return Ok(());
        }

        let kind = BackendErrorKind::Unavailable;
        let seconds = left.as_secs() + 1;
        let message = format!(
            "PostgreSQL at {endpoint} was promoted recently and may have forgotten a holder, so no lock \
             is granted for another {seconds}s"
        );
        let remedy = "try again later; accept_data_loss=true skips this delay, but is only safe if no \
                      standby can be promoted without having confirmed every commit";
        Err(BackendError::new(kind, message).with_remedy(kind, remedy))
    }
}

/// Returns a statement that fails unless the server is the [instance](super::dialer::Instance)
/// `id`.
pub(super) fn same_server_sql(id: &str) -> String {
    sql!(
        "DO $$ BEGIN IF encode(timestamptz_send(pg_postmaster_start_time()), 'hex') <> {} THEN \
         RAISE cannot_connect_now USING MESSAGE = 'the server behind the pooler has changed'; \
         END IF; END $$; ",
        id
    )
}
