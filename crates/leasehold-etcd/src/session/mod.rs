//! A session: a lease and what is tied to it.
//!
//! # Implementation
//!
//! [`EtcdSession`] owns three [tasks](SessionTasks): the renewals of the lease, the watch over the session's key, and the watch multiplexer. They end when the session is
//! closed, dropped or lost. Then each waiter gets an error. Queues and registers hold what they need of the session in a [`SessionContext`], not the session: a
//! handle that outlives it neither renews it nor keeps its tasks. Each queue and each watched register has one copy, found by
//! its path as long as somebody holds it.
//!
//! `close` ends the liveness first, so that nobody believes in a lock that the revocation is about to give away,
//! and then revokes the lease. If it is dropped meanwhile, the lease ends by itself.
//!
//! # Renewals
//!
//! One task per session runs the core's [`keep_renewed`] loop.
//!
//! 1. A renewal is a keep-alive and a read of the [session's key](key), over the same connection. It counts when both are answered.
//! 2. If etcd does not know the lease or the key, the session is over.
//! 3. When the [`Connection`] moves to another endpoint, a renewal is due at once.
//! 4. A leader renews a lease only if it applies its committed entries within a second (`waitAppliedIndex` in etcd's source). With a slow
//!    disk, it does so only at short moments. So an unanswered renewal is [sent again often](Lease::resend_interval).
//! 5. Such a leader refuses its own clients earlier than the clients of its followers, and it still answers reads. A failover would take too long.
//!    So a slow renewal [also goes to another endpoint](Connection::call_hedged), if the configuration names one.
//! 6. An answer ends all earlier renewals, with an error that the loop ignores. They could not extend the session, but could still cause a failover.
//!
//! Every renewal has a stream to itself, so that an answer belongs to the request whose time it is counted from.
//!
//! The task is dropped with the session's other tasks. A renewal that was on its way then may still prolong the lease
//! by its TTL, unless it was revoked.

pub(crate) mod key;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use etcd_client::{Compare, Error, Txn, TxnOp};
use leasehold_core::replica::PathCache;
use leasehold_core::{
    BackendError, BackendErrorKind, Backoff, Clock, KeyPath, Kind, LivenessCell, LossReason, Namespace,
    Queue, RegisterWrite, RegisterWriteOutcome, Session, SessionTasks, VersionedValue, keep_renewed,
    renewal_timeout,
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
        let (sent_at, granted) = connection
            .call_within(limit, "opening of a session", |server| {
                let mut client = server.lease.clone();
                async move {
                    let sent_at = clock.now();
                    Ok((sent_at, client.grant(seconds, None).await?))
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

    /// Returns 500 ms at the default TTL, as in etcd's Go client. It grows with the TTL, which limits the number of open renewals.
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
        // An answer that takes longer than the TTL cannot extend the session.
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
