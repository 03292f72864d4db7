//! Sources for the local replicas of queues and registers: notifications and listings.
//!
//! # Implementation
//!
//! A session keeps a replica of each queue that it reads or waits in.
//!
//! 1. Each change draws a sequence number under the queue's lock. The notification carries the
//!    number.
//! 2. A listing takes the same lock in shared mode. So its revision separates the listed changes
//!    from later notifications.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, StreamExt};
use leasehold_core::backend::replica::{
    EntryChange, ExpirySweeper, QueueReplica, QueueSnapshot, RegisterReplica, RegisterState, ReplicaSource,
    ReplicaTask, Subscriptions, WatchEvent, WatchPacer,
};
use leasehold_core::backend::{BackendError, KeyPath};
use tokio_util::sync::CancellationToken;

use crate::connection::{Call, text};
use crate::error::{Idempotency, corrupt};
use crate::queue::codec::{self, column, number};
use crate::session::SessionContext;

pub(crate) type QueueReplicaTask = ReplicaTask<QueueSource>;
pub(crate) type RegisterReplicaTask = ReplicaTask<RegisterSource>;

/// State shared by all replicas of a session.
#[derive(Clone)]
pub(crate) struct ReplicaContext {
    pub(crate) context: Arc<SessionContext>,
    pub(crate) subscriptions: Subscriptions<String>,
    pub(crate) pacer: WatchPacer,
    pub(crate) sweeper: Arc<ExpirySweeper>,
    /// Cancelled when the session closes.
    pub(crate) closing: CancellationToken,
}

impl ReplicaContext {
    pub(crate) fn queue(&self, path: &KeyPath) -> QueueReplicaTask {
        ReplicaTask::new(
            QueueSource { replica_context: self.clone(), path: path.clone() },
            self.closing.clone(),
            self.pacer.clone(),
        )
    }

    pub(crate) fn register(&self, path: &KeyPath) -> RegisterReplicaTask {
        ReplicaTask::new(
            RegisterSource { replica_context: self.clone(), path: path.clone() },
            self.closing.clone(),
            self.pacer.clone(),
        )
    }
}

/// The entries of one queue.
pub(crate) struct QueueSource {
    replica_context: ReplicaContext,
    path: KeyPath,
}

impl QueueSource {
    pub(crate) fn path(&self) -> &str {
        self.path.as_str()
    }
}

impl ReplicaSource for QueueSource {
    type Replica = QueueReplica;

    fn watch(&self) -> impl Stream<Item = WatchEvent<Vec<EntryChange>>> + Send {
        let changes = |payload: String| codec::parse_change(&payload).into_iter().collect();
        self.replica_context
            .subscriptions
            .subscribe(self.path().to_owned())
            .map(move |event| event.map(changes))
    }

    async fn load(&self) -> Result<QueueSnapshot, BackendError> {
        const WHAT: &str = "listing of a queue";
        let context = &self.replica_context.context;
        let statement = "SELECT revision, contenders, expires_in_ms FROM leasehold.load_queue($1, $2)";
        let path = self.path();
        let args = &[text(&path), text(&context.id)];
        let rows = context
            .connection
            .run(&Call { what: WHAT, idempotency: Idempotency::ReadOnly, statement, args })
            .await?;
        let row = rows.first().ok_or_else(|| corrupt(WHAT))?;
        let entries = codec::parse_listing(&column::<Vec<String>>(row, 1, WHAT)?);
        self.replica_context.sweeper.sweep_within(delay_from_millis(column(row, 2, WHAT)?));
        Ok(QueueSnapshot { revision: number(row, 0, WHAT)?, entries })
    }
}

/// Converts milliseconds to a delay. A negative value becomes zero.
pub(crate) fn delay_from_millis(millis: Option<i64>) -> Option<Duration> {
    millis.map(|millis| Duration::from_millis(u64::try_from(millis).unwrap_or(0)))
}

/// The version of one register.
pub(crate) struct RegisterSource {
    replica_context: ReplicaContext,
    path: KeyPath,
}

impl ReplicaSource for RegisterSource {
    type Replica = RegisterReplica;

    fn watch(&self) -> impl Stream<Item = WatchEvent<Vec<RegisterState>>> + Send {
        let changes = |payload: String| codec::parse_register_state(&payload).into_iter().collect();
        self.replica_context
            .subscriptions
            .subscribe(self.path.to_string())
            .map(move |event| event.map(changes))
    }

    async fn load(&self) -> Result<RegisterState, BackendError> {
        const WHAT: &str = "wait for a register";
        let statement = "SELECT version, revision FROM leasehold.load_register($1)";
        let path = self.path.as_str();
        let call = Call { what: WHAT, idempotency: Idempotency::ReadOnly, statement, args: &[text(&path)] };
        let rows = self.replica_context.context.connection.run(&call).await?;
        let row = rows.first().ok_or_else(|| corrupt(WHAT))?;
        Ok(RegisterState { version: number(row, 0, WHAT)?, revision: number(row, 1, WHAT)? })
    }
}
