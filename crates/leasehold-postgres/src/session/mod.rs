//! A session: an expiring row, and the rows tied to it.
//!
//! # Implementation
//!
//! **Liveness.**
//!
//! 1. A session's entries count until its row is removed. No sweep removes the row before
//!    `expires_at`, by the server's clock.
//! 2. `expires_at` is a TTL after the last acknowledged renewal *arrived*. The local deadline
//!    counts from before the renewal was sent, so the deadline comes first.
//! 3. No function recreates the row or extends an expired row, so an ended session never returns.
//! 4. Every write of a session first locks the row, so the session is not removed meanwhile.
//!
//! **Ownership.** [`PostgresSession`] owns four [tasks](SessionTasks): renewals, subscriptions,
//! [sweeps](crate::session::expiry_sweep) and the report of reconnections. They end when the
//! session is closed, dropped or lost, and each waiter then gets an error. Queues and registers
//! keep only a [`SessionContext`], so their handles do not keep the session or its tasks alive.
//!
//! **Two connections.** Requests on `SessionContext::connection` run in order and may wait for a
//! queue's lock. Renewals and notifications use a second connection, which never waits for such a
//! lock.
//!
//! **Closing.** `close` ends the liveness first, so no guard considers a lock held when the
//! statement releases it. If `close` is cancelled, the session expires and a sweep removes it.

pub(crate) mod expiry_sweep;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use leasehold_core::backend::replica::{ExpirySweeper, PathCache, Subscriptions, WatchPacer};
use leasehold_core::backend::{
    BackendError, Backoff, DeleteOutcome, KeyKind, KeyPath, LivenessCell, LossReason, Namespace, OwnEntry,
    Queue, RegisterWrite, RegisterWriteOutcome, Session, SessionTasks, VersionedValue, keep_renewed,
    renewal_timeout, scan_registers,
};
use tokio::sync::{Notify, mpsc};
use tokio::time::{sleep, timeout};
use tokio_postgres::Row;

use self::expiry_sweep::sweep;
use crate::connection::subscriber::PostgresSubscriber;
use crate::connection::{Call, Connection, text};
use crate::error::{Idempotency, corrupt};
use crate::queue::PostgresQueue;
use crate::queue::codec::{column, prefix_end};
use crate::queue::replica_source::{QueueReplicaTask, RegisterReplicaTask, ReplicaContext};
use crate::register;

/// The largest value of an entry or a register.
pub(crate) const MAX_VALUE_BYTES: usize = 1 << 20;

/// State shared by the queues of a session.
pub(crate) struct SessionContext {
    pub(crate) connection: Connection,
    pub(crate) id: String,
    pub(crate) ttl: Duration,
    pub(crate) liveness: Arc<LivenessCell>,
}

impl SessionContext {
    /// Runs a function that returns a single row, with the outcome in the first column. Ends the
    /// liveness if the service no longer knows the session.
    pub(crate) async fn run(&self, call: &Call<'_>) -> Result<Row, BackendError> {
        self.run_within(self.connection.request_timeout(), call).await
    }

    /// Runs a function like [`SessionContext::run`], within `limit`.
    pub(crate) async fn run_within(&self, limit: Duration, call: &Call<'_>) -> Result<Row, BackendError> {
        let row = self.connection.run_within(limit, call).await?.pop().ok_or_else(|| corrupt(call.what))?;
        if column::<&str>(&row, 0, call.what)? == "lost" {
            self.liveness.end(LossReason::SessionEnded);
            return Err(BackendError::session_ended(call.what));
        }
        Ok(row)
    }

    /// Renews the session over the notification connection, which never waits for a queue's lock.
    /// Returns the reason if the service reports the session as ended.
    async fn renew(&self, connection: &Connection) -> Result<Option<LossReason>, BackendError> {
        const WHAT: &str = "renewal of the session";
        let statement = "SELECT leasehold.renew_session($1)";
        let call =
            Call { what: WHAT, idempotency: Idempotency::ReadOnly, statement, args: &[text(&self.id)] };
        let row = connection.renew(self.ttl, &call).await?.pop().ok_or_else(|| corrupt(WHAT))?;
        let is_renewed = column::<&str>(&row, 0, WHAT)? == "ok";
        Ok((!is_renewed).then_some(LossReason::SessionEnded))
    }

    /// Ends the session. Retries transient errors until the future is dropped.
    async fn close(&self) {
        let (what, statement) = ("end of the session", "SELECT leasehold.close_session($1)");
        let call = Call { what, idempotency: Idempotency::AtMostOnce, statement, args: &[text(&self.id)] };
        let mut backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(500));
        loop {
            match self.connection.run(&call).await {
                Err(error) if error.is_transient() => sleep(backoff.next_delay()).await,
                // Closed, or refused permanently.
                _ => return,
            }
        }
    }
}

pub(crate) struct PostgresSession {
    context: Arc<SessionContext>,
    namespace: Namespace,
    replica_context: ReplicaContext,
    queues: Arc<PathCache<QueueReplicaTask>>,
    registers: PathCache<RegisterReplicaTask>,
    tasks: SessionTasks,
}

impl PostgresSession {
    /// Starts the tasks of a session that was opened.
    pub(crate) fn start(context: SessionContext, namespace: Namespace) -> Self {
        let (context, renew_now) = (Arc::new(context), Arc::new(Notify::new()));
        let tasks = SessionTasks::new(&context.liveness);
        let (notification_sender, notifications) = mpsc::unbounded_channel();
        let watch =
            Arc::new(Connection::new(context.connection.destination().clone(), Some(notification_sender)));
        let subscriber = PostgresSubscriber::new(watch.clone(), notifications);
        let (subscriptions, served) = Subscriptions::new(subscriber, renew_now.clone());
        tasks.spawn(served);
        let (queues, sweeper) =
            (Arc::<PathCache<QueueReplicaTask>>::default(), Arc::new(ExpirySweeper::default()));
        tasks.spawn({
            let (context, sweeper, queues) = (context.clone(), sweeper.clone(), queues.clone());
            async move { sweeper.run(context.ttl, || sweep(&context, &queues)).await }
        });
        tasks.spawn({
            let (context, watch) = (context.clone(), watch.clone());
            async move {
                loop {
                    tokio::select! {
                        () = context.connection.wait_reconnected() => {}
                        () = watch.wait_reconnected() => {}
                    }
                    context.liveness.mark_reconnected();
                }
            }
        });
        let renewed = context.clone();
        tasks.spawn(async move {
            let ttl = renewed.ttl;
            keep_renewed(&renewed.liveness, ttl, renewal_timeout(ttl), &renew_now, || renewed.renew(&watch))
                .await;
        });
        let closing = tasks.closing().clone();
        let replica_context = ReplicaContext {
            context: context.clone(),
            subscriptions,
            pacer: WatchPacer::default(),
            sweeper,
            closing,
        };
        Self { context, namespace, replica_context, queues, registers: PathCache::default(), tasks }
    }
}

#[async_trait]
impl Session for PostgresSession {
    fn id(&self) -> String {
        self.context.id.clone()
    }

    fn ttl(&self) -> Duration {
        self.context.ttl
    }

    fn liveness(&self) -> &Arc<LivenessCell> {
        &self.context.liveness
    }

    fn queue(&self, path: &KeyPath) -> Arc<dyn Queue> {
        let replica_task = self.queues.get_or_insert_with(path, || self.replica_context.queue(path));
        Arc::new(PostgresQueue::new(self.context.clone(), replica_task))
    }

    async fn queues(&self, kind: KeyKind) -> Result<Vec<KeyPath>, BackendError> {
        const WHAT: &str = "listing of queues";
        let statement =
            "SELECT DISTINCT queue FROM leasehold.entries WHERE queue >= $1 AND queue < $2 ORDER BY queue";
        let prefix = KeyPath::prefix(&self.namespace, kind);
        let end = prefix_end(&prefix);
        let call = Call {
            what: WHAT,
            idempotency: Idempotency::ReadOnly,
            statement,
            args: &[text(&prefix), text(&end)],
        };
        let rows = self.context.connection.run(&call).await?;
        let mut paths = Vec::with_capacity(rows.len());
        for row in &rows {
            let name = column::<&str>(row, 0, WHAT)?.strip_prefix(&prefix);
            paths.extend(name.and_then(|name| KeyPath::from_listing(&self.namespace, kind, name)));
        }
        Ok(paths)
    }

    async fn own_entries(&self) -> Result<Vec<OwnEntry>, BackendError> {
        const WHAT: &str = "listing of the session's entries";
        let statement = "SELECT queue, attempt FROM leasehold.entries WHERE session = $1";
        let call = Call {
            what: WHAT,
            idempotency: Idempotency::ReadOnly,
            statement,
            args: &[text(&self.context.id)],
        };
        let rows = self.context.connection.run(&call).await?;
        let mut entries = Vec::with_capacity(rows.len());
        for row in &rows {
            let queue = KeyPath::parse_queue(&self.namespace, column(row, 0, WHAT)?);
            let attempt = column::<&str>(row, 1, WHAT)?.parse().ok();
            entries.extend(queue.zip(attempt).map(|(queue, attempt)| OwnEntry { queue, attempt }));
        }
        Ok(entries)
    }

    async fn read(&self, register: &KeyPath) -> Result<Option<VersionedValue>, BackendError> {
        register::read(&self.context, register).await
    }

    async fn write(
        &self,
        register: &KeyPath,
        write: RegisterWrite,
    ) -> Result<RegisterWriteOutcome, BackendError> {
        register::write(&self.context, register, write).await
    }

    async fn delete(&self, register: &KeyPath, version: u64) -> Result<DeleteOutcome, BackendError> {
        register::delete(&self.context, register, version).await
    }

    async fn registers(
        &self,
        kind: KeyKind,
        after: &str,
        count: usize,
    ) -> Result<Vec<KeyPath>, BackendError> {
        let read_keys =
            |after, limit| register::read_keys(&self.context, &self.namespace, kind, after, limit);
        scan_registers(&self.namespace, kind, after, count, read_keys).await
    }

    async fn register_changed(&self, register: &KeyPath, seen: u64) -> Result<(), BackendError> {
        let replica_task =
            self.registers.get_or_insert_with(register, || self.replica_context.register(register));
        replica_task.handle().changed(seen).await.map(drop)
    }

    async fn reload_register(&self, register: &KeyPath) {
        if let Some(replica_task) = self.registers.find(register) {
            replica_task.reload().await;
        }
    }

    async fn close(&self) {
        self.context.liveness.end(LossReason::ShutDown);
        self.tasks.closing().cancel();
        // After a timeout, the session expires by itself.
        let _ = timeout(self.context.connection.request_timeout(), self.context.close()).await;
    }
}
