//! A queue, stored as a range of the namespace's index.

pub(crate) mod codec;
pub(crate) mod keys;
pub(crate) mod replica_source;

use std::sync::Arc;

use async_trait::async_trait;
use futures::future::join_all;
use leasehold_core::backend::{
    AttemptId, BackendError, BackendErrorKind, Contenders, EnqueueOutcome, EnqueueStatus, Entry,
    GrantConfirmation, KeyPath, NewEntry, Queue, UpdateEntry, UpdateEntryOutcome, VisitContenders,
    WatchTarget, WithdrawOutcome,
};
use redis::Script;
use tokio::time::timeout;

use self::keys::MAX_VALUE_BYTES;
use self::replica_source::{QueueReplicaTask, QueueReplicas, ReplicaContext, ReplicaScope};
use crate::connection::{Call, Reply};
use crate::error::{Idempotency, corrupt};
use crate::scripts;
use crate::session::SessionContext;

/// Entries per request when listing with values.
const PAGE_SIZE: &str = "64";

pub(crate) struct RedisQueue {
    context: Arc<SessionContext>,
    replica_context: Arc<ReplicaContext>,
    replicas: Arc<QueueReplicas>,
    path: KeyPath,
    name: String,
}

impl RedisQueue {
    pub(crate) fn new(
        replica_context: Arc<ReplicaContext>,
        replicas: Arc<QueueReplicas>,
        path: KeyPath,
    ) -> Self {
        let (context, name) = (replica_context.context.clone(), replica_context.context.keyspace.name(&path));
        Self { context, replica_context, replicas, path, name }
    }

    fn replica_task(&self, scope: ReplicaScope) -> Arc<QueueReplicaTask> {
        self.replicas.get(&self.replica_context, &self.path, scope)
    }

    /// Makes reads of the replicas wait for `revision`. The predecessor replica is included only
    /// for own entries, because it does not receive all changes.
    fn require_revision(&self, revision: u64, is_own: bool) {
        let views = [(ReplicaScope::Queue, true), (ReplicaScope::Predecessors, is_own)]
            .into_iter()
            .filter(|(_, hears)| *hears);
        for replica_task in views.filter_map(|(scope, _)| self.replicas.find(&self.path, scope)) {
            replica_task.replica().require_revision(revision);
        }
    }

    /// Removes an entry from the full replica. Only messages and loads update the predecessor
    /// replica, which must learn the new predecessor in the same step.
    fn mark_deleted(&self, attempt: AttemptId) {
        if let Some(replica_task) = self.replicas.find(&self.path, ReplicaScope::Queue) {
            replica_task.replica().remove_entry(attempt);
        }
    }

    async fn visit_contenders(
        &self,
        scope: ReplicaScope,
        visit: VisitContenders<'_>,
    ) -> Result<(), BackendError> {
        let limit = self.context.connection.request_timeout();
        timeout(limit, self.replica_task(scope).handle().visit_contenders(visit)).await.unwrap_or_else(|_| {
            let endpoint = self.context.connection.endpoint();
            let message =
                format!("read of a queue: Redis at {endpoint} did not return the queue within {limit:?}");
            Err(BackendError::new(BackendErrorKind::Unavailable, message))
        })
    }

    /// Runs a script with the queue's name before the arguments in `more`.
    async fn run(
        &self,
        what: &'static str,
        idempotency: Idempotency,
        script: &Script,
        more: &[&[u8]],
    ) -> Result<Reply, BackendError> {
        let keys = self.context.keyspace.script_keys();
        let mut args = self.context.args(&[self.name.as_bytes()]);
        args.extend(more);
        self.context.run(&Call { what, idempotency, script, keys: &keys, args: &args }).await
    }
}

pub(crate) fn flag(flag: bool) -> &'static [u8] {
    if flag { b"1" } else { b"0" }
}

/// Parses the number at index `at`.
fn number(reply: &Reply, at: usize, what: &str) -> Result<u64, BackendError> {
    reply.get(at).and_then(|number| codec::parse_number(number)).ok_or_else(|| corrupt(what))
}

/// Returns `true` if the flag at index `at` marks the entry as this session's.
fn is_own(reply: &Reply, at: usize) -> bool {
    reply.get(at).is_some_and(|flag| flag == b"1")
}

/// Parses the optional list of contenders starting at index `at`.
fn parse_contenders(reply: &Reply, at: usize, what: &str) -> Result<Option<Contenders>, BackendError> {
    match reply.get(at..) {
        Some([_all, rows @ ..]) => {
            let rows = codec::parse_listing(rows).ok_or_else(|| corrupt(what))?;
            Ok(Some(codec::contenders(&rows)))
        }
        _ => Ok(None),
    }
}

#[async_trait]
impl Queue for RedisQueue {
    async fn enqueue(&self, entry: NewEntry) -> Result<EnqueueOutcome, BackendError> {
        const WHAT: &str = "creation of an entry";
        self.context.liveness.check_alive(WHAT)?;
        BackendError::check_size(WHAT, &entry.value, MAX_VALUE_BYTES)?;
        let (attempt, mode) = (entry.attempt.to_string(), entry.mode.to_string());
        let more = [attempt.as_bytes(), mode.as_bytes(), &entry.value, flag(entry.only_if_free)];
        let reply = self.run(WHAT, Idempotency::AtMostOnce, &scripts::ENQUEUE, &more).await?;
        match reply.first().map(Vec::as_slice) {
            Some(b"alone") => {
                let order = number(&reply, 1, WHAT)?;
                self.require_revision(order, true);
                let contenders = Some(Contenders::single(entry.attempt, order, entry.mode));
                Ok(EnqueueOutcome::Placed { order, contenders })
            }
            Some(b"placed") => {
                let order = number(&reply, 1, WHAT)?;
                self.require_revision(number(&reply, 2, WHAT)?, true);
                let len = reply.get(3).and_then(|len| usize::try_from(codec::parse_number(len)?).ok());
                if let Some((replica_task, len)) =
                    self.replicas.find(&self.path, ReplicaScope::Queue).zip(len)
                {
                    replica_task.require_len(order, len);
                }
                Ok(EnqueueOutcome::Placed { order, contenders: parse_contenders(&reply, 4, WHAT)? })
            }
            Some(b"busy") => Ok(EnqueueOutcome::Busy),
            Some(b"withdrawn") => {
                let message = format!("{WHAT}: attempt {attempt} was withdrawn");
                Err(BackendError::new(BackendErrorKind::Withdrawn, message))
            }
            _ => Err(corrupt(WHAT)),
        }
    }

    async fn contenders(&self, visit: VisitContenders<'_>) -> Result<(), BackendError> {
        self.visit_contenders(ReplicaScope::Queue, visit).await
    }

    async fn changed(&self, target: WatchTarget) -> Result<(), BackendError> {
        self.replica_task(ReplicaScope::Queue).changed(target).await
    }

    async fn predecessor(&self, visit: VisitContenders<'_>) -> Result<(), BackendError> {
        self.visit_contenders(ReplicaScope::Predecessors, visit).await
    }

    async fn predecessor_changed(&self, target: WatchTarget) -> Result<(), BackendError> {
        self.replica_task(ReplicaScope::Predecessors).changed(target).await
    }

    async fn withdraw(
        &self,
        attempt: AttemptId,
        enqueue_status: EnqueueStatus,
    ) -> Result<WithdrawOutcome, BackendError> {
        const WHAT: &str = "withdrawal of an entry";
        let text = attempt.to_string();
        let more = [text.as_bytes(), flag(enqueue_status == EnqueueStatus::Unknown)];
        let reply = self.run(WHAT, Idempotency::AtMostOnce, &scripts::WITHDRAW, &more).await?;
        match reply.first().map(Vec::as_slice) {
            Some(b"removed") => {
                self.require_revision(number(&reply, 1, WHAT)?, is_own(&reply, 2));
                Ok(WithdrawOutcome::Removed)
            }
            Some(b"gone") => {
                self.mark_deleted(attempt);
                Ok(WithdrawOutcome::NotFound)
            }
            _ => Err(corrupt(WHAT)),
        }
    }

    async fn update_entry(&self, change: UpdateEntry) -> Result<UpdateEntryOutcome, BackendError> {
        const WHAT: &str = "change of an entry";
        self.context.liveness.check_alive(WHAT)?;
        BackendError::check_size(WHAT, &change.value, MAX_VALUE_BYTES)?;
        let (attempt, mode) = (change.attempt.to_string(), change.mode.to_string());
        let if_version = change.if_version.map(codec::encode_version).unwrap_or_default();
        let more = [attempt.as_bytes(), mode.as_bytes(), &change.value, if_version.as_bytes()];
        let reply = self.run(WHAT, Idempotency::AtMostOnce, &scripts::UPDATE_ENTRY, &more).await?;
        match reply.first().map(Vec::as_slice) {
            Some(b"done") => {
                let version = number(&reply, 1, WHAT)?;
                self.require_revision(version, is_own(&reply, 2));
                Ok(UpdateEntryOutcome::Done { version })
            }
            Some(b"differs") => Ok(UpdateEntryOutcome::VersionDiffers),
            Some(b"none") => {
                self.mark_deleted(change.attempt);
                Err(BackendError::new(BackendErrorKind::NoEntry, format!("{WHAT}: the entry does not exist")))
            }
            _ => Err(corrupt(WHAT)),
        }
    }

    async fn entry(&self, attempt: AttemptId) -> Result<Option<Entry>, BackendError> {
        const WHAT: &str = "read of an entry";
        let text = attempt.to_string();
        let reply = self.run(WHAT, Idempotency::ReadOnly, &scripts::ENTRY, &[text.as_bytes()]).await?;
        let entry = codec::parse_entries(&reply).ok_or_else(|| corrupt(WHAT))?.pop();
        match &entry {
            Some(entry) => self.require_revision(entry.version, false),
            None => self.mark_deleted(attempt),
        }
        Ok(entry)
    }

    async fn entries(&self) -> Result<Vec<Entry>, BackendError> {
        const WHAT: &str = "listing of entries";
        let mut entries = Vec::new();
        let mut after = Vec::new();
        loop {
            let more = [after.as_slice(), PAGE_SIZE.as_bytes()];
            let reply = self.run(WHAT, Idempotency::ReadOnly, &scripts::ENTRIES, &more).await?;
            let [last, page @ ..] = reply.as_slice() else { return Err(corrupt(WHAT)) };
            entries.extend(codec::parse_entries(page).ok_or_else(|| corrupt(WHAT))?);
            if last.is_empty() {
                break;
            }
            after.clone_from(last);
        }
        if let Some(newest) = entries.iter().map(|entry| entry.version).max() {
            self.require_revision(newest, false);
        }
        Ok(entries)
    }

    async fn reload(&self) {
        let scopes = [ReplicaScope::Queue, ReplicaScope::Predecessors];
        let tasks: Vec<_> =
            scopes.into_iter().filter_map(|scope| self.replicas.find(&self.path, scope)).collect();
        join_all(tasks.iter().map(|task| task.reload())).await;
    }

    /// Reads the queue again, because the cache may come from a primary that has been replaced.
    fn confirm_grant(&self, attempt: AttemptId) -> Option<GrantConfirmation<'_>> {
        const WHAT: &str = "confirmation of the grant";
        if !self.context.connection.needs_replicas() {
            return None;
        }
        Some(Box::pin(async move {
            let (keys, text) = (self.context.keyspace.script_keys(), attempt.to_string());
            let (script, args) =
                (&scripts::CONFIRM_GRANT, self.context.args(&[self.name.as_bytes(), text.as_bytes()]));
            let call =
                Call { what: WHAT, idempotency: Idempotency::ReadOnly, script, keys: &keys, args: &args };
            let (reply, receipt) = self.context.run_with_receipt(&call).await?;
            let rows = codec::parse_listing(&reply).ok_or_else(|| corrupt(WHAT))?;
            receipt.wait(WHAT, BackendErrorKind::Unavailable).await?;
            Ok(codec::contenders(&rows))
        }))
    }
}
