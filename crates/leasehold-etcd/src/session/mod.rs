//! A session: a lease and what is tied to it.
//!
//! # Implementation
//!
//! [`EtcdSession`] owns three [tasks](SessionTasks): the renewals of the lease, the watch over the session's key, and the hub of the watches. They end when the session is
//! closed, dropped or lost. Then each waiter gets an error. Queues and registers hold what they need of the session in a [`SessionContext`], not the session: a
//! handle that outlives it neither renews it nor keeps its tasks. Each queue and each watched register has one copy, found by
//! its path as long as somebody holds it.
//!
//! `close` ends the liveness first, so that nobody believes in a lock that the revocation is about to give away,
//! and then revokes the lease. If it is dropped meanwhile, the lease ends by itself.
//!
//! # Renewals
//!
//! One task a session runs [`Lease::keep_renewed`], the only writer of renewals into the liveness. It renews every third of the TTL. Each renewal comes with
//! a read of the [session's key](crate::session::key), over the same connection.
//!
//! - Both answered: `renewed`, and the next one is due a third of the TTL after this one was *sent*.
//! - No answer for a sixth of the TTL, or an error: suspect. The [`Connection`] asks another member meanwhile, and leaves the earlier requests
//!   open. The first answer counts from the time at which its own request was sent.
//! - The link has chosen another connection: the next renewal is due at once.
//! - etcd does not know the lease, or the session's key is gone: the session is over, and so is the task. It also ends once
//!   the local deadline has passed: renewing what was given up would only keep others waiting.
//!
//! Every renewal has a stream to itself, so that an answer belongs to the request whose time it is counted from.
//!
//! The task is dropped with the session's other tasks. A renewal that was on its way then may still prolong the lease
//! by its TTL, unless it was revoked.

pub(crate) mod key;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use etcd_client::{Compare, Error, GetResponse, Txn, TxnOp};
use leasehold_core::replica::PathCache;
use leasehold_core::{
    BackendError, BackendErrorKind, Backoff, Clock, KeyPath, Kind, LivenessCell, LossReason, Namespace,
    Queue, RegisterWrite, RegisterWriteOutcome, Session, SessionTasks, Timestamp, VersionedValue,
    renewal_timeout,
};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use self::key::SessionKey;
use crate::connection::endpoint::ServerConnection;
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

/// What the queues of a session share.
pub(crate) struct SessionContext {
    pub(crate) connection: Arc<Connection>,
    pub(crate) batcher: Arc<TxnBatcher>,
    pub(crate) lease: Lease,
    pub(crate) liveness: Arc<LivenessCell>,
    pub(crate) key: SessionKey,
    pub(crate) key_pool: KeyPool,
    pub(crate) namespace: Namespace,
    /// How many entries for each of the session's own a queue may have to be copied; beyond that its entries wait for their turn alone.
    pub(crate) replica_limit: usize,
}

impl SessionContext {
    /// Carries out a transaction that concerns this queue alone, or a register.
    ///
    /// # Errors
    /// `SessionLost` if it writes a key of the session's lease, which etcd does not know any more.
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

    /// An operation's outcome; that the service does not know the session any more is told to everybody.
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
    /// Starts the tasks of a session whose lease was granted.
    pub(crate) fn start(context: SessionContext) -> Self {
        let SessionContext { connection, lease, liveness, key, .. } = &context;
        let tasks = SessionTasks::new(liveness);
        let (watch_mux, task) = WatchMux::new(connection.clone());
        tasks.spawn(task.run());
        let replica_context =
            ReplicaContext { connection: connection.clone(), watch_mux, closing: tasks.closing().clone() };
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

/// Ends the liveness once the session's key is gone.
async fn watch_session_key(key: Arc<RegisterReplicaTask>, revision: u64, liveness: Arc<LivenessCell>) {
    match key.handle().changed(revision).await {
        Ok(0) => liveness.end(LossReason::SessionEnded),
        // Written by hand, or not to be watched: the renewals find out.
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
        Arc::new(EtcdQueue::new(self.context.clone(), replica_task, head_waiters))
    }

    async fn queues(&self, kind: Kind) -> Result<Vec<KeyPath>, BackendError> {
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
        // By keys, `a/…` comes after `a-/…`; by their text, `a` comes first.
        paths.sort();
        paths.dedup();
        Ok(paths)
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

    async fn register_changed(&self, register: &KeyPath, seen: u64) -> Result<(), BackendError> {
        let _listening = self.context.connection.register_listener();
        let replica_task =
            self.registers.get_or_insert_with(register, || self.replica_context.register(register.as_str()));
        replica_task.handle().changed(seen).await.map(drop)
    }

    async fn close(&self) {
        self.context.liveness.end(LossReason::ShutDown);
        self.tasks.closing().cancel();
        let limit = self.context.connection.request_timeout();
        // What is not revoked within it ends by itself.
        let _ = timeout(limit, self.context.lease.revoke(&self.context.connection)).await;
    }
}

/// A lease at the service.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Lease {
    pub(crate) id: i64,
    pub(crate) ttl: Duration,
    /// When the request for it was sent.
    requested_at: Instant,
}

/// A renewal that was answered.
struct RenewalResponse {
    requested_at: Instant,
    sent_at: Timestamp,
    /// Whether the session has not ended.
    is_alive: bool,
}

impl Lease {
    /// Asks for a lease of `ttl`, rounded up to whole seconds. The service may grant a longer one.
    pub(crate) async fn grant(
        connection: &Connection,
        ttl: Duration,
        limit: Duration,
        clock: &Clock,
    ) -> Result<(Self, Arc<LivenessCell>), BackendError> {
        let seconds = ttl.as_secs().saturating_add(u64::from(ttl.subsec_nanos() > 0)).max(1);
        let seconds = i64::try_from(seconds).unwrap_or(i64::MAX);
        // A lease whose grant went unanswered ends by itself.
        let ((sent_at, requested_at), granted) = connection
            .call_within(limit, "opening of a session", |server| {
                let mut client = server.lease.clone();
                async move {
                    let (sent_at, requested_at) = (clock.now(), Instant::now());
                    Ok(((sent_at, requested_at), client.grant(seconds, None).await?))
                }
            })
            .await?;
        let Some(ttl) = positive_seconds(granted.ttl()).filter(|_| granted.id() != 0) else {
            return Err(corrupt("opening of a session"));
        };
        let liveness = Arc::new(LivenessCell::new(clock.clone(), sent_at, ttl));
        Ok((Self { id: granted.id(), ttl, requested_at }, liveness))
    }

    /// Renews until the session is lost, or the future is dropped.
    pub(crate) async fn keep_renewed(
        self,
        connection: Arc<Connection>,
        liveness: Arc<LivenessCell>,
        key: SessionKey,
    ) {
        let mut active = connection.watch_active();
        let mut requested_at = self.requested_at;
        loop {
            tokio::select! {
                () = sleep_until(requested_at + self.ttl / 3) => {}
                _ = active.changed() => {}
            }
            let Some(answered) = self.renew(&connection, &liveness, &key).await else { return };
            if !answered.is_alive {
                return liveness.end(LossReason::SessionEnded);
            }
            if !liveness.record_renewal(answered.sent_at, self.ttl) {
                return;
            }
            requested_at = answered.requested_at;
            active.mark_unchanged();
        }
    }

    /// Tries until there is an answer; none if the local deadline has passed.
    async fn renew(
        &self,
        connection: &Connection,
        liveness: &LivenessCell,
        key: &SessionKey,
    ) -> Option<RenewalResponse> {
        let mut backoff = Backoff::between_renewals(self.ttl);
        while liveness.is_alive() {
            // What is answered a TTL after it was sent is worth nothing.
            let renewal = connection.call_within(self.ttl, "renewal", |server| {
                self.renew_once(server.clone(), liveness.clock(), key)
            });
            tokio::pin!(renewal);
            let response = match timeout(renewal_timeout(self.ttl), &mut renewal).await {
                Ok(response) => response,
                Err(_) => {
                    liveness.mark_suspect();
                    renewal.await
                }
            };
            if let Ok((answered, _)) = response {
                return Some(answered);
            }
            liveness.mark_suspect();
            sleep(backoff.next_delay()).await;
        }
        None
    }

    /// Renews the lease and reads the session's key.
    async fn renew_once(
        &self,
        server: ServerConnection,
        clock: &Clock,
        key: &SessionKey,
    ) -> Result<(RenewalResponse, GetResponse), Error> {
        let mut leases = server.lease.clone();
        let (sent_at, requested_at) = (clock.now(), Instant::now());
        let (renewed, found) = tokio::join!(leases.keep_alive(self.id), key.read(&server));
        let found = found?;
        let is_alive = !found.kvs().is_empty() && is_renewed(renewed)?;
        Ok((RenewalResponse { requested_at, sent_at, is_alive }, found))
    }

    /// Ends the lease and everything tied to it. Tries until it is done, or the future is dropped.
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
                // Revoked, or unknown, or we may not: nothing is left to do.
                _ => return,
            }
        }
    }
}

/// Whether there is such a lease, by the answer to a renewal.
fn is_renewed<T>(response: Result<T, Error>) -> Result<bool, Error> {
    match response {
        Ok(_) => Ok(true),
        // By this the client says that there is no such lease, and nothing else.
        Err(Error::LeaseKeepAliveError(_)) => Ok(false),
        Err(error) => Err(error),
    }
}

fn positive_seconds(seconds: i64) -> Option<Duration> {
    u64::try_from(seconds).ok().filter(|seconds| *seconds > 0).map(Duration::from_secs)
}
