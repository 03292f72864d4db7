//! Sessions, implemented as leases.
//!
//! # Implementation
//!
//! 1. [`EtcdSession`] owns three [tasks](SessionTasks): the renewal loop, the watch on the session
//!    key, and the watch multiplexer. They end when the session is closed, dropped or lost. Each
//!    waiter then gets an error.
//! 2. Queues and registers use a [`SessionContext`] instead of the session. So a handle that
//!    outlives the session keeps neither the lease nor the tasks alive.
//! 3. Each queue and each watched register has a single replica, cached by path while in use.
//! 4. `close` ends the liveness before revoking the lease, so no holder considers a revoked lock
//!    held. If `close` is cancelled, the lease expires.
//! 5. The lease ID is random, and names the session's keys. etcd's revisions repeat after a loss of
//!    data, and its own lease IDs depend on its clock. With a repeated ID, a stale session would
//!    renew or revoke the lease of another session, and use the same keys.
//!
//! # Renewals
//!
//! One task per session runs the core's [`keep_renewed`] loop.
//!
//! 1. A renewal is a keep-alive and a read of the [session key](key), over the same connection.
//!    Both must succeed.
//! 2. If etcd does not know the lease or the key, the session has ended.
//! 3. When the [`Connection`] fails over, a renewal is sent immediately.
//! 4. A leader renews a lease only if it applies its committed entries within a second
//!    (`waitAppliedIndex` in etcd's source). With a slow disk, this succeeds only during short
//!    periods. So an unanswered renewal is [resent often](Lease::resend_interval).
//! 5. Such a leader rejects its own clients earlier than the clients of its followers, but still
//!    serves reads. A failover would take too long. So a slow renewal [also goes to another
//!    endpoint](Connection::call_hedged), if several are configured.
//! 6. A reply ends all earlier renewals, with an error that the loop ignores. They could not extend
//!    the session, but could still cause a failover.
//!
//! Each renewal has its own stream, so a reply is always matched with the right send time.
//!
//! After the task is dropped, a pending renewal may still extend the lease by its TTL, unless the
//! lease was revoked.

pub(crate) mod key;
mod own_entries;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use etcd_client::{Compare, Error, LeaseGrantOptions, Txn, TxnOp};
use leasehold_core::backend::replica::{PathCache, WatchPacer};
use leasehold_core::backend::{
    BackendError, BackendErrorKind, Backoff, Clock, DeleteOutcome, KeyKind, KeyPath, LivenessCell,
    LossReason, Namespace, OwnEntry, Queue, RandomSource, RegisterWrite, RegisterWriteOutcome, Session,
    SessionTasks, VersionedValue, keep_renewed, renewal_timeout, scan_registers,
};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};

use self::key::SessionKey;
use crate::connection::txn_batcher::{TxnBatcher, TxnOutcome};
use crate::connection::watch_mux::WatchMux;
use crate::connection::{Connection, listing};
use crate::error::{Idempotency, corrupt};
use crate::queue::EtcdQueue;
use crate::queue::head_notify::HeadWaiters;
use crate::queue::key_pool::KeyPool;
use crate::queue::keys::{self, Layout};
use crate::queue::replica_source::{QueueReplicaTask, RegisterReplicaTask, ReplicaContext};
use crate::register;

/// The state shared by a session's queues.
pub(crate) struct SessionContext {
    pub(crate) connection: Arc<Connection>,
    pub(crate) batcher: Arc<TxnBatcher>,
    pub(crate) lease: Lease,
    pub(crate) liveness: Arc<LivenessCell>,
    pub(crate) key: SessionKey,
    pub(crate) key_pool: KeyPool,
    pub(crate) namespace: Namespace,
    /// The maximum queue length for using a replica, per entry of this session.
    pub(crate) replica_limit: usize,
}

impl SessionContext {
    /// Runs a transaction on a single queue, or on a register if `queue` is `None`.
    ///
    /// # Errors
    /// `SessionLost` if the transaction attaches a key to the session's lease, and the lease has
    /// ended.
    pub(crate) async fn txn(
        &self,
        what: &'static str,
        queue: Option<&str>,
        conditions: Vec<Compare>,
        then: Vec<TxnOp>,
        otherwise: Vec<TxnOp>,
    ) -> Result<TxnOutcome, BackendError> {
        let txn = Txn::new().when(conditions).and_then(then).or_else(otherwise);
        self.end_session_if_lost(self.batcher.transact(what, queue, txn).await)
    }

    /// Ends the liveness if `outcome` is a `SessionLost` error.
    pub(crate) fn end_session_if_lost<T>(&self, outcome: Result<T, BackendError>) -> Result<T, BackendError> {
        if let Err(error) = &outcome
            && error.kind() == BackendErrorKind::SessionLost
        {
            self.liveness.end(LossReason::SessionEnded);
        }
        outcome
    }
}

pub(crate) struct EtcdSession {
    context: Arc<SessionContext>,
    replica_context: ReplicaContext,
    queues: PathCache<QueueReplicaTask>,
    head_waiters: PathCache<HeadWaiters>,
    registers: PathCache<RegisterReplicaTask>,
    tasks: SessionTasks,
}

impl EtcdSession {
    /// Starts the session's tasks after the lease was granted.
    pub(crate) fn start(context: SessionContext) -> Self {
        let SessionContext { connection, lease, liveness, key, .. } = &context;
        let tasks = SessionTasks::new(liveness);
        let (watch_mux, task) = WatchMux::new(connection.clone());
        tasks.spawn(task.run(liveness.clone()));
        let replica_context = ReplicaContext {
            connection: connection.clone(),
            watch_mux,
            pacer: WatchPacer::default(),
            closing: tasks.closing().clone(),
        };
        tasks.spawn(lease.keep_renewed(connection.clone(), liveness.clone(), key.clone()));
        let watched = Arc::new(replica_context.register(key.as_str()));
        tasks.spawn(watch_session_key(watched, key.revision(), liveness.clone()));
        Self {
            context: Arc::new(context),
            replica_context,
            queues: PathCache::default(),
            head_waiters: PathCache::default(),
            registers: PathCache::default(),
            tasks,
        }
    }
}

/// Ends the liveness when the session key is deleted.
async fn watch_session_key(key: Arc<RegisterReplicaTask>, revision: u64, liveness: Arc<LivenessCell>) {
    match key.handle().changed(revision).await {
        Ok(0) => liveness.end(LossReason::SessionEnded),
        // The key was overwritten manually, or the watch failed. Rely on the renewals.
        _ => std::future::pending().await,
    }
}

#[async_trait]
impl Session for EtcdSession {
    fn id(&self) -> String {
        format!("{:x}", self.context.lease.id)
    }

    fn ttl(&self) -> Duration {
        self.context.lease.ttl
    }

    fn liveness(&self) -> &Arc<LivenessCell> {
        &self.context.liveness
    }

    fn queue(&self, path: &KeyPath) -> Arc<dyn Queue> {
        let layout = || Layout::of(&self.context.namespace, path);
        let replica_task = self.queues.get_or_insert_with(path, || self.replica_context.queue(layout()));
        let head_waiters = self
            .head_waiters
            .get_or_insert_with(path, || HeadWaiters::new(self.replica_context.clone(), layout()));
        Arc::new(EtcdQueue::new(self.context.clone(), path.clone(), replica_task, head_waiters))
    }

    async fn queues(&self, kind: KeyKind) -> Result<Vec<KeyPath>, BackendError> {
        let namespace = &self.context.namespace;
        let prefix = KeyPath::prefix(namespace, kind);
        let listing = listing::list(&self.context.connection, "listing of queues", &prefix).await?;
        let mut paths: Vec<KeyPath> = Vec::new();
        for kv in &listing.kvs {
            if let Some(path) = keys::queue_of(namespace, kind, kv.key())
                && paths.last() != Some(&path)
                && Layout::of(namespace, &path).read(kv).is_some()
            {
                paths.push(path);
            }
        }
        // Key order differs from path order: `a/…` sorts after `a-/…`, but `a` before `a-`.
        paths.sort();
        paths.dedup();
        Ok(paths)
    }

    async fn own_entries(&self) -> Result<Vec<OwnEntry>, BackendError> {
        own_entries::list(&self.context).await
    }

    async fn read(&self, register: &KeyPath) -> Result<Option<VersionedValue>, BackendError> {
        register::read(&self.context.connection, register).await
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
        scan_registers(&self.context.namespace, kind, after, count, read_keys).await
    }

    async fn register_changed(&self, register: &KeyPath, seen: u64) -> Result<(), BackendError> {
        let _listening = self.context.connection.register_listener();
        let replica_task =
            self.registers.get_or_insert_with(register, || self.replica_context.register(register.as_str()));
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
        let limit = self.context.connection.request_timeout();
        // After a timeout, the lease is left to expire.
        let _ = timeout(limit, self.context.lease.revoke(&self.context.connection)).await;
    }
}

/// A lease at the service.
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
        limit: Duration,
        clock: &Clock,
    ) -> Result<(Self, Arc<LivenessCell>), BackendError> {
        let seconds = ttl.as_secs().saturating_add(u64::from(ttl.subsec_nanos() > 0)).max(1);
        let seconds = i64::try_from(seconds).unwrap_or(i64::MAX);
        // If the reply is lost, the unused lease expires.
        let (sent_at, granted) = connection
            .call_within(limit, "opening of a session", |server| {
                let mut client = server.lease.clone();
                async move {
                    // Each try needs its own ID, because etcd refuses the ID of an existing lease.
                    let id = (RandomSource::system().next_u64()? >> 1).max(1) as i64;
                    let sent_at = clock.now();
                    Ok((sent_at, client.grant(seconds, Some(LeaseGrantOptions::new().with_id(id))).await?))
                }
            })
            .await?;
        let Some(ttl) = positive_seconds(granted.ttl()).filter(|_| granted.id() != 0) else {
            return Err(corrupt("opening of a session"));
        };
        let liveness = Arc::new(LivenessCell::new(clock.clone(), sent_at, ttl));
        Ok((Self { id: granted.id(), ttl }, liveness))
    }

    /// Renews until the session is lost, or the future is dropped.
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
                // A renewal can cause the next failover.
                sleep(self.resend_interval()).await;
            }
        };
        let newest_answered = watch::Sender::new(Instant::now());
        let renew = || async {
            let (sent, mut answered) = (Instant::now(), newest_answered.subscribe());
            let loss = tokio::select! {
                loss = self.renew(&connection, &key) => loss?,
                _ = answered.wait_for(|newest| *newest > sent) => {
                    return Err(BackendError::new(BackendErrorKind::Unavailable, "a later renewal was answered"));
                }
            };
            newest_answered.send_modify(|newest| *newest = sent.max(*newest));
            Ok(loss)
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

    /// Renews the lease and reads the session's key. Returns the reason if the session has ended.
    async fn renew(
        &self,
        connection: &Connection,
        key: &SessionKey,
    ) -> Result<Option<LossReason>, BackendError> {
        // Long enough for the connection to leave a silent endpoint first.
        let hedge_after = (self.ttl / 15).max(Duration::from_secs(1));
        // A reply that takes longer than the TTL cannot extend the session.
        let renewal = connection.call_hedged(self.ttl, hedge_after, "renewal", |server| {
            let (server, mut leases) = (server.clone(), server.lease.clone());
            async move {
                let (renewed, found) = tokio::join!(leases.keep_alive(self.id), key.read(&server));
                let found = found?;
                Ok((!found.kvs().is_empty() && is_renewed(renewed)?, found))
            }
        });
        let (is_alive, _) = renewal.await?;
        Ok((!is_alive).then_some(LossReason::SessionEnded))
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

/// Returns `true` if the keep-alive reply shows that the lease exists.
fn is_renewed<T>(response: Result<T, Error>) -> Result<bool, Error> {
    match response {
        Ok(_) => Ok(true),
        // The client returns this error only for an unknown lease.
        Err(Error::LeaseKeepAliveError(_)) => Ok(false),
        Err(error) => Err(error),
    }
}

fn positive_seconds(seconds: i64) -> Option<Duration> {
    let seconds = u64::try_from(seconds).ok().filter(|seconds| *seconds > 0)?;
    // A shorter TTL only moves the local deadline earlier.
    Some(Duration::from_secs(seconds).min(leasehold_core::backend::MAX_SESSION_TIME))
}
