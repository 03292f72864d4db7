//! A session: an expiring key, and the entries tied to it.
//!
//! # Implementation
//!
//! **Liveness.**
//!
//! 1. An entry counts only while its session's key exists. The key is created before the session is
//!    returned.
//! 2. The key expires at least a TTL after the last acknowledged renewal arrived. The local
//!    deadline counts from before the renewal was sent, so the deadline comes first.
//! 3. No script recreates the key, so an ended session never returns.
//!
//! Eviction, a jump of the server's wall clock, and data loss in a crash or failover break this
//! argument. The crate documentation lists the remedies.
//!
//! **Ownership.** [`RedisSession`] owns four [tasks](SessionTasks): renewals, subscriptions,
//! [sweeps](crate::session::expiry_sweep) and the report of reconnections. They end when the
//! session is closed, dropped or lost, and each waiter then gets an error. Queues and registers
//! keep only a [`SessionContext`], so their handles do not keep the session or its tasks alive.
//!
//! **Closing.** `close` ends the liveness first, so no guard considers a lock held when the script
//! releases it. If `close` is cancelled, the session expires, and the namespace's next sweep
//! removes its entries.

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
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use self::expiry_sweep::sweep;
use crate::connection::replication::Receipt;
use crate::connection::subscriber::RedisSubscriber;
use crate::connection::{Call, Connection, Reply};
use crate::error::{Idempotency, corrupt};
use crate::queue::RedisQueue;
use crate::queue::keys::Keyspace;
use crate::queue::replica_source::{QueueReplicas, RegisterReplicaTask, ReplicaContext};
use crate::{register, scripts};

/// The entries per script when listing the session's entries. A script blocks the server.
const PAGE_SIZE: &str = "500";

/// State shared by the queues of a session.
pub(crate) struct SessionContext {
    pub(crate) connection: Arc<Connection>,
    pub(crate) keyspace: Keyspace,
    pub(crate) id: String,
    pub(crate) ttl: Duration,
    pub(crate) liveness: Arc<LivenessCell>,
}

impl SessionContext {
    /// Returns the arguments of a script: the session's id, and `more`.
    pub(crate) fn args<'a>(&'a self, more: &[&'a [u8]]) -> Vec<&'a [u8]> {
        [&[self.id.as_bytes()], more].concat()
    }

    /// Runs a script. Ends the liveness if the service no longer knows the session.
    pub(crate) async fn run(&self, call: &Call<'_>) -> Result<Reply, BackendError> {
        self.check_alive(call, self.connection.run(call).await?)
    }

    /// Runs a script like [`SessionContext::run`], and returns a receipt for its writes.
    pub(crate) async fn run_with_receipt(&self, call: &Call<'_>) -> Result<(Reply, Receipt), BackendError> {
        let (reply, receipt) =
            self.connection.run_with_receipt(self.connection.request_timeout(), call).await?;
        Ok((self.check_alive(call, reply)?, receipt))
    }

    fn check_alive(&self, call: &Call<'_>, reply: Reply) -> Result<Reply, BackendError> {
        if is_session_lost(&reply) {
            self.liveness.end(LossReason::SessionEnded);
            return Err(BackendError::session_ended(call.what));
        }
        Ok(reply)
    }

    /// Renews the session. Returns the reason if the service reports the session as ended.
    async fn renew(&self) -> Result<Option<LossReason>, BackendError> {
        let ttl = self.ttl.as_millis().to_string();
        let (keys, args) = (self.keyspace.script_keys(), self.args(&[ttl.as_bytes()]));
        let (what, script) = ("renewal of the session", &scripts::RENEW);
        let call = Call { what, idempotency: Idempotency::ReadOnly, script, keys: &keys, args: &args };
        let reply = self.connection.renew(self.ttl, &call).await?;
        let renewed = reply.first().is_some_and(|word| word == b"ok");
        Ok((!renewed).then_some(LossReason::SessionEnded))
    }

    /// Ends the session. Retries transient errors until the future is dropped.
    async fn close(&self) {
        let (keys, args) = (self.keyspace.script_keys(), self.args(&[]));
        let (what, script) = ("end of the session", &scripts::CLOSE);
        let call = Call { what, idempotency: Idempotency::AtMostOnce, script, keys: &keys, args: &args };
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

/// Returns `true` if a script has found that the session has ended.
pub(crate) fn is_session_lost(reply: &Reply) -> bool {
    reply.first().is_some_and(|word| word == b"lost")
}

pub(crate) struct RedisSession {
    context: Arc<SessionContext>,
    namespace: Namespace,
    replica_context: Arc<ReplicaContext>,
    queues: Arc<QueueReplicas>,
    registers: PathCache<RegisterReplicaTask>,
    tasks: SessionTasks,
}

impl RedisSession {
    /// Starts the tasks of a session that was opened.
    pub(crate) fn start(context: SessionContext, namespace: Namespace) -> Self {
        let (context, renew_now) = (Arc::new(context), Arc::new(Notify::new()));
        let tasks = SessionTasks::new(&context.liveness);
        let confirm_timeout = renewal_timeout(context.ttl).min(context.connection.request_timeout());
        let subscriber = RedisSubscriber::new(context.connection.clone(), confirm_timeout);
        let (subscriptions, served) = Subscriptions::new(subscriber, renew_now.clone());
        tasks.spawn(served);
        let (queues, sweeper) = (Arc::<QueueReplicas>::default(), Arc::new(ExpirySweeper::default()));
        tasks.spawn({
            let (context, sweeper, queues) = (context.clone(), sweeper.clone(), queues.clone());
            async move { sweeper.run(context.ttl, || sweep(&context, &queues)).await }
        });
        let (reconnected, mut generation) = (context.clone(), context.connection.generation());
        tasks.spawn(async move {
            loop {
                generation = reconnected.connection.wait_reconnected(generation).await;
                reconnected.liveness.mark_reconnected();
            }
        });
        let renewed = context.clone();
        tasks.spawn(async move {
            let ttl = renewed.ttl;
            keep_renewed(&renewed.liveness, ttl, renewal_timeout(ttl), &renew_now, || renewed.renew()).await;
        });
        let closing = tasks.closing().clone();
        let replica_context = Arc::new(ReplicaContext {
            context: context.clone(),
            subscriptions,
            pacer: WatchPacer::default(),
            sweeper,
            closing,
        });
        Self { context, namespace, replica_context, queues, registers: PathCache::default(), tasks }
    }
}

#[async_trait]
impl Session for RedisSession {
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
        Arc::new(RedisQueue::new(self.replica_context.clone(), self.queues.clone(), path.clone()))
    }

    async fn queues(&self, kind: KeyKind) -> Result<Vec<KeyPath>, BackendError> {
        let (keys, args) =
            (self.context.keyspace.script_keys(), self.context.args(&[kind.segment().as_bytes()]));
        let (what, script) = ("listing of queues", &scripts::QUEUES);
        let call = Call { what, idempotency: Idempotency::ReadOnly, script, keys: &keys, args: &args };
        let names = self.context.connection.run(&call).await?;
        let mut paths: Vec<KeyPath> = names
            .iter()
            .filter_map(|name| KeyPath::from_listing(&self.namespace, kind, std::str::from_utf8(name).ok()?))
            .collect();
        paths.sort();
        Ok(paths)
    }

    async fn own_entries(&self) -> Result<Vec<OwnEntry>, BackendError> {
        const WHAT: &str = "listing of the session's entries";
        let parse = |member: &Vec<u8>| {
            let (queue, attempt) = std::str::from_utf8(member).ok()?.rsplit_once('/')?;
            let queue =
                KeyPath::parse_queue(&self.namespace, &format!("{}/{queue}", self.namespace.as_str()))?;
            Some(OwnEntry { queue, attempt: attempt.parse().ok()? })
        };
        let (keys, script) = (self.context.keyspace.script_keys(), &scripts::OWN_ENTRIES);
        let (mut entries, mut cursor) = (Vec::new(), Vec::new());
        loop {
            let args = self.context.args(&[&cursor, PAGE_SIZE.as_bytes()]);
            let call =
                Call { what: WHAT, idempotency: Idempotency::ReadOnly, script, keys: &keys, args: &args };
            let reply = self.context.run(&call).await?;
            let [next, members @ ..] = reply.as_slice() else { return Err(corrupt(WHAT)) };
            entries.extend(members.iter().filter_map(parse));
            match next.strip_prefix(b":") {
                Some(next) if *next > *cursor => cursor = next.to_vec(),
                _ => return Ok(entries),
            }
        }
    }

    async fn read(&self, register: &KeyPath) -> Result<Option<VersionedValue>, BackendError> {
        register::read(&self.context, register).await
    }

    async fn write(
        &self,
        register: &KeyPath,
        write: RegisterWrite,
    ) -> Result<RegisterWriteOutcome, BackendError> {
        self.context.liveness.check_alive("write of a register")?;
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
        let read_keys = |after, limit| register::read_keys(&self.context, kind, after, limit);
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
