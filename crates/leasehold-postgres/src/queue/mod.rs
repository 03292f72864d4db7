//! A queue, stored as the rows with its path.

pub(crate) mod codec;
pub(crate) mod replica_source;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use leasehold_core::backend::{
    AttemptId, BackendError, BackendErrorKind, Contenders, EnqueueOutcome, EnqueueStatus, Entry, NewEntry,
    Queue, UpdateEntry, UpdateEntryOutcome, VisitContenders, WatchTarget, WithdrawOutcome,
};
use tokio::time::{Instant, sleep, timeout};
use tokio_postgres::Row;

use self::codec::{column, number};
use self::replica_source::QueueReplicaTask;
use crate::connection::{self, Call, bytes, flag, text};
use crate::error::{Idempotency, corrupt};
use crate::session::expiry_sweep::delete_expired_sessions;
use crate::session::{MAX_VALUE_BYTES, SessionContext};

/// Delay before an enqueue is retried. Another client may still be removing expired sessions.
const SWEEP_RETRY_DELAY: Duration = Duration::from_millis(5);

pub(crate) struct PostgresQueue {
    context: Arc<SessionContext>,
    replica_task: Arc<QueueReplicaTask>,
}

impl PostgresQueue {
    pub(crate) fn new(context: Arc<SessionContext>, replica_task: Arc<QueueReplicaTask>) -> Self {
        Self { context, replica_task }
    }

    fn path(&self) -> &str {
        self.replica_task.source().path()
    }

    /// Enqueues an entry. If expired sessions block the entry, removes them and retries.
    async fn create_entry(&self, what: &'static str, entry: &NewEntry) -> Result<Row, BackendError> {
        let statement = "SELECT outcome, entry_order, revision, contenders, len \
             FROM leasehold.enqueue($1, $2, $3, $4, $5, $6)";
        let (attempt, mode) = (entry.attempt.to_string(), entry.mode.to_string());
        let (path, value) = (self.path(), entry.value.as_ref());
        let args = &[
            text(&self.context.id),
            text(&path),
            text(&attempt),
            text(&mode),
            bytes(&value),
            flag(&entry.only_if_free),
        ];
        let call = Call { what, idempotency: Idempotency::AtMostOnce, statement, args };
        let until = Instant::now() + self.context.connection.request_timeout();
        loop {
            // Nothing is sent when no time is left.
            let remaining = until.saturating_duration_since(Instant::now());
            let row = self.context.run_within(remaining, &call).await?;
            if column::<&str>(&row, 0, what)? != "stale" {
                return Ok(row);
            }
            delete_expired_sessions(
                &self.context.connection,
                until.saturating_duration_since(Instant::now()),
            )
            .await?;
            sleep(SWEEP_RETRY_DELAY).await;
        }
    }
}

/// Parses the optional contenders in the reply to an enqueue.
fn parse_contenders(row: &Row, what: &str) -> Result<Option<Contenders>, BackendError> {
    let lines: Option<Vec<String>> = column(row, 3, what)?;
    lines.map(|lines| Ok(codec::contenders(&lines, number(row, 2, what)?))).transpose()
}

#[async_trait]
impl Queue for PostgresQueue {
    async fn enqueue(&self, entry: NewEntry) -> Result<EnqueueOutcome, BackendError> {
        const WHAT: &str = "creation of an entry";
        self.context.liveness.check_alive(WHAT)?;
        BackendError::check_size(WHAT, &entry.value, MAX_VALUE_BYTES)?;
        let row = self.create_entry(WHAT, &entry).await?;
        match column(&row, 0, WHAT)? {
            "placed" => {
                let order = number(&row, 1, WHAT)?;
                self.replica_task.replica().require_revision(order);
                // A repeated request gets no length.
                if let Some(len) = column::<Option<i64>>(&row, 4, WHAT)? {
                    self.replica_task.require_len(order, usize::try_from(len).unwrap_or_default());
                }
                Ok(EnqueueOutcome::Placed { order, contenders: parse_contenders(&row, WHAT)? })
            }
            "busy" => Ok(EnqueueOutcome::Busy),
            "withdrawn" => {
                let message = format!("{WHAT}: attempt {} was withdrawn", entry.attempt);
                Err(BackendError::new(BackendErrorKind::Withdrawn, message))
            }
            _ => Err(corrupt(WHAT)),
        }
    }

    async fn contenders(&self, visit: VisitContenders<'_>) -> Result<(), BackendError> {
        let limit = self.context.connection.request_timeout();
        timeout(limit, self.replica_task.handle().visit_contenders(visit)).await.unwrap_or_else(|_| {
            let endpoint = &self.context.connection.destination().name;
            let message = format!(
                "read of a queue: PostgreSQL at {endpoint} did not return the queue within {limit:?}"
            );
            Err(BackendError::new(BackendErrorKind::Unavailable, message))
        })
    }

    async fn changed(&self, target: WatchTarget) -> Result<(), BackendError> {
        self.replica_task.changed(target).await
    }

    async fn withdraw(
        &self,
        attempt: AttemptId,
        enqueue_status: EnqueueStatus,
    ) -> Result<WithdrawOutcome, BackendError> {
        const WHAT: &str = "withdrawal of an entry";
        self.context.liveness.check_alive(WHAT)?;
        let statement = "SELECT outcome, revision FROM leasehold.withdraw($1, $2, $3, $4)";
        let (attempt_text, path) = (attempt.to_string(), self.path());
        let ambiguous = enqueue_status == EnqueueStatus::Unknown;
        let args = &[text(&self.context.id), text(&path), text(&attempt_text), flag(&ambiguous)];
        let row = self
            .context
            .run(&Call { what: WHAT, idempotency: Idempotency::AtMostOnce, statement, args })
            .await?;
        match column(&row, 0, WHAT)? {
            "removed" => {
                self.replica_task.replica().require_revision(number(&row, 1, WHAT)?);
                Ok(WithdrawOutcome::Removed)
            }
            "gone" => {
                self.replica_task.replica().remove_entry(attempt);
                Ok(WithdrawOutcome::NotFound)
            }
            _ => Err(corrupt(WHAT)),
        }
    }

    async fn update_entry(&self, change: UpdateEntry) -> Result<UpdateEntryOutcome, BackendError> {
        const WHAT: &str = "change of an entry";
        self.context.liveness.check_alive(WHAT)?;
        BackendError::check_size(WHAT, &change.value, MAX_VALUE_BYTES)?;
        let statement = "SELECT outcome, revision FROM leasehold.update_entry($1, $2, $3, $4, $5, $6)";
        let (attempt, mode) = (change.attempt.to_string(), change.mode.to_string());
        let (path, value) = (self.path(), change.value.as_ref());
        let if_version = change.if_version.map(codec::encode_version);
        let args = &[
            text(&self.context.id),
            text(&path),
            text(&attempt),
            text(&mode),
            bytes(&value),
            connection::int(&if_version),
        ];
        let row = self
            .context
            .run(&Call { what: WHAT, idempotency: Idempotency::AtMostOnce, statement, args })
            .await?;
        match column(&row, 0, WHAT)? {
            "done" => {
                let version = number(&row, 1, WHAT)?;
                self.replica_task.replica().require_revision(version);
                Ok(UpdateEntryOutcome::Done { version })
            }
            "differs" => Ok(UpdateEntryOutcome::VersionDiffers),
            "none" => {
                self.replica_task.replica().remove_entry(change.attempt);
                Err(BackendError::new(BackendErrorKind::NoEntry, format!("{WHAT}: the entry does not exist")))
            }
            _ => Err(corrupt(WHAT)),
        }
    }

    async fn entry(&self, attempt: AttemptId) -> Result<Option<Entry>, BackendError> {
        const WHAT: &str = "read of an entry";
        let statement = "SELECT attempt, entry_order, version, mode, value FROM leasehold.entries \
             WHERE queue = $1 AND attempt = $2";
        let (path, attempt_text) = (self.path(), attempt.to_string());
        let call = Call {
            what: WHAT,
            idempotency: Idempotency::ReadOnly,
            statement,
            args: &[text(&path), text(&attempt_text)],
        };
        let rows = self.context.connection.run(&call).await?;
        let entry = rows.first().map(|row| codec::parse_entry(row, WHAT)).transpose()?.flatten();
        match &entry {
            Some(entry) => self.replica_task.replica().require_revision(entry.version),
            None => self.replica_task.replica().remove_entry(attempt),
        }
        Ok(entry)
    }

    async fn entries(&self) -> Result<Vec<Entry>, BackendError> {
        const WHAT: &str = "listing of entries";
        let statement = "SELECT attempt, entry_order, version, mode, value FROM leasehold.entries \
             WHERE queue = $1 ORDER BY entry_order";
        let path = self.path();
        let call = Call { what: WHAT, idempotency: Idempotency::ReadOnly, statement, args: &[text(&path)] };
        let rows = self.context.connection.run(&call).await?;
        let read = rows.iter().filter_map(|row| codec::parse_entry(row, WHAT).transpose());
        let entries = read.collect::<Result<Vec<_>, _>>()?;
        if let Some(newest) = entries.iter().map(|entry| entry.version).max() {
            self.replica_task.replica().require_revision(newest);
        }
        Ok(entries)
    }

    async fn reload(&self) {
        self.replica_task.reload().await;
    }
}
