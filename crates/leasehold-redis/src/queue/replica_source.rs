//! Sources for the local replicas of queues and registers: subscriptions and listing scripts.
//!
//! Each change of an entry is published with a new sequence number. Messages of a channel arrive in
//! order. A full replica receives all changes of its queue. A predecessor replica uses a channel of
//! the session, with only the session's entries and their predecessors. So a release notifies a
//! single waiting session.

use std::sync::Arc;

use futures::{Stream, StreamExt};
use leasehold_core::backend::replica::{
    EntryChange, ExpirySweeper, PathCache, QueueReplica, QueueSnapshot, RegisterReplica, RegisterState,
    ReplicaSource, ReplicaTask, Subscriptions, WatchEvent, WatchPacer,
};
use leasehold_core::backend::{BackendError, KeyPath};
use tokio_util::sync::CancellationToken;

use crate::connection::Call;
use crate::error::{Idempotency, corrupt};
use crate::queue::codec;
use crate::scripts;
use crate::session::SessionContext;

pub(crate) type QueueReplicaTask = ReplicaTask<QueueSource>;
pub(crate) type RegisterReplicaTask = ReplicaTask<RegisterSource>;

/// State shared by all replicas of a session.
#[derive(Clone)]
pub(crate) struct ReplicaContext {
    pub(crate) context: Arc<SessionContext>,
    pub(crate) subscriptions: Subscriptions<Vec<u8>>,
    pub(crate) pacer: WatchPacer,
    pub(crate) sweeper: Arc<ExpirySweeper>,
    /// Cancelled when the session closes.
    pub(crate) closing: CancellationToken,
}

impl ReplicaContext {
    pub(crate) fn register(&self, path: &KeyPath) -> RegisterReplicaTask {
        let name = self.context.keyspace.name(path);
        ReplicaTask::new(
            RegisterSource { replica_context: self.clone(), name },
            self.closing.clone(),
            self.pacer.clone(),
        )
    }
}

/// The part of a queue in a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReplicaScope {
    /// The whole queue.
    Queue,
    /// This session's entries and their predecessors.
    Predecessors,
}

/// A session's queue replicas, each created on first read. An uncontended lock needs none.
///
/// A replica loads after its creation, so it includes every change the session knew before.
#[derive(Default)]
pub(crate) struct QueueReplicas {
    queue: PathCache<QueueReplicaTask>,
    predecessors: PathCache<QueueReplicaTask>,
}

impl QueueReplicas {
    /// Returns the replica, and creates it if needed.
    pub(crate) fn get(
        &self,
        replica_context: &ReplicaContext,
        path: &KeyPath,
        scope: ReplicaScope,
    ) -> Arc<QueueReplicaTask> {
        self.by_scope(scope).get_or_insert_with(path, || {
            let name = replica_context.context.keyspace.name(path);
            ReplicaTask::new(
                QueueSource { replica_context: replica_context.clone(), name, scope },
                replica_context.closing.clone(),
                replica_context.pacer.clone(),
            )
        })
    }

    /// Returns the replica if it exists.
    pub(crate) fn find(&self, path: &KeyPath, scope: ReplicaScope) -> Option<Arc<QueueReplicaTask>> {
        self.by_scope(scope).find(path)
    }

    /// Returns `true` if a replica is being updated.
    pub(crate) fn is_any_running(&self) -> bool {
        self.queue.is_any_running() || self.predecessors.is_any_running()
    }

    fn by_scope(&self, scope: ReplicaScope) -> &PathCache<QueueReplicaTask> {
        match scope {
            ReplicaScope::Queue => &self.queue,
            ReplicaScope::Predecessors => &self.predecessors,
        }
    }
}

/// The entries of one queue.
pub(crate) struct QueueSource {
    replica_context: ReplicaContext,
    name: String,
    scope: ReplicaScope,
}

impl ReplicaSource for QueueSource {
    type Replica = QueueReplica;

    fn watch(&self) -> impl Stream<Item = WatchEvent<Vec<EntryChange>>> + Send {
        let keyspace = &self.replica_context.context.keyspace;
        let channel = match self.scope {
            ReplicaScope::Queue => keyspace.queue_channel(&self.name),
            ReplicaScope::Predecessors => keyspace.predecessor_channel(&self.name),
        };
        let changes = |message: Vec<u8>| codec::parse_changes(&message);
        self.replica_context.subscriptions.subscribe(channel).map(move |event| event.map(changes))
    }

    async fn load(&self) -> Result<QueueSnapshot, BackendError> {
        const WHAT: &str = "listing of a queue";
        let context = &self.replica_context.context;
        let keys = context.keyspace.script_keys();
        let script = match self.scope {
            ReplicaScope::Queue => &scripts::LOAD,
            ReplicaScope::Predecessors => &scripts::PREDECESSOR,
        };
        let args = context.args(&[self.name.as_bytes()]);
        let call = Call { what: WHAT, idempotency: Idempotency::ReadOnly, script, keys: &keys, args: &args };
        let reply = context.connection.run(&call).await?;
        let [revision, next, rows @ ..] = reply.as_slice() else { return Err(corrupt(WHAT)) };
        let revision = codec::parse_number(revision).ok_or_else(|| corrupt(WHAT))?;
        let entries = codec::parse_listing(rows).ok_or_else(|| corrupt(WHAT))?;
        self.replica_context.sweeper.sweep_within(codec::parse_delay(next));
        Ok(QueueSnapshot { revision, entries })
    }
}

/// The version of one register.
pub(crate) struct RegisterSource {
    replica_context: ReplicaContext,
    name: String,
}

impl ReplicaSource for RegisterSource {
    type Replica = RegisterReplica;

    fn watch(&self) -> impl Stream<Item = WatchEvent<Vec<RegisterState>>> + Send {
        let channel = self.replica_context.context.keyspace.register_channel(&self.name);
        let changes = |message: Vec<u8>| codec::parse_register_state(&message).into_iter().collect();
        self.replica_context.subscriptions.subscribe(channel).map(move |event| event.map(changes))
    }

    async fn load(&self) -> Result<RegisterState, BackendError> {
        const WHAT: &str = "wait for a register";
        let context = &self.replica_context.context;
        let (key, mut keys) = (context.keyspace.register_key(&self.name), context.keyspace.script_keys());
        keys.push(&key);
        let (script, args) = (&scripts::VERSION, context.args(&[]));
        let reply = context
            .connection
            .run(&Call { what: WHAT, idempotency: Idempotency::ReadOnly, script, keys: &keys, args: &args })
            .await?;
        let state = match reply.as_slice() {
            [revision, version] => codec::parse_number(revision).zip(codec::parse_number(version)),
            _ => None,
        };
        let (revision, version) = state.ok_or_else(|| corrupt(WHAT))?;
        Ok(RegisterState { version, revision })
    }
}
