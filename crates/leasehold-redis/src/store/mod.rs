//! The requests of a session, each encoded as a script. The core's
//! [`store`](leasehold_core::backend::store) builds sessions and queues from the requests.
//!
//! # Implementation
//!
//! **Liveness.**
//!
//! 1. An entry counts only while its session's key exists. The key is created before the session is
//!    returned, and expires at least a TTL after the last acknowledged renewal arrived.
//! 2. No script recreates the key, so a session that has ended can never come back.
//! 3. Redis does not report expired keys, so every session that watches a queue sweeps. The first
//!    sweep removes an expired session, and publishes the removal of its entries.
//! 4. If [Redis replicas](crate::connection::replication) are required, grants and renewals only
//!    succeed once they confirm, so a holder's key also outlives its deadline on those servers.
//!
//! Eviction, a jump of the server's wall clock, and data loss in a crash or failover break this
//! argument. `leasehold::guide::redis` lists the mitigations.
//!
//! **Watches.** Each change to an entry is published with a new sequence number, and the messages
//! of a channel arrive in order. A queue's channel has all changes. A session's channel has only
//! the session's entries and their predecessors, so a release notifies a single waiting session.

mod read_batch;
mod register;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::{Stream, StreamExt};
use leasehold_core::backend::replica::{EntryChange, RegisterState, Subscriptions, WatchEvent};
use leasehold_core::backend::store::{
    EnqueueReply, EntryRevision, LoadedQueue, NewSession, ReplicaScope, Store, UpdateReply,
};
use leasehold_core::backend::{
    AttemptId, BackendError, BackendErrorKind, BatchAnswer, BatchRead, DeleteOutcome, EnqueueStatus, Entry,
    Fingerprint, Followed, GrantConfirmation, KeyKind, KeyPage, KeyPath, Mode, NewEntry, OwnEntry,
    RegisterWrite, RegisterWriteOutcome, ReportRegisters, Session, SessionOptions, UpdateEntry,
    VersionedValue, poll_changed_registers, renewal_timeout,
};
use redis::Script;

use crate::connection::dialer::Dialer;
use crate::connection::replication::Receipt;
use crate::connection::subscriber::RedisSubscriber;
use crate::connection::{Call, Connection, Reply};
use crate::error::Idempotency::{self, AtMostOnce, ReadOnly};
use crate::error::corrupt;
use crate::queue::codec::{self, flag};
use crate::queue::keys::Keyspace;
use crate::queue::reply;
use crate::scripts;
use crate::stamps::RedisStamps;

/// The number of entries per script when listing the session's entries. A script blocks the server.
const OWN_ENTRIES_PAGE_SIZE: &[u8] = b"500";

/// The number of queues per script when listing their names.
const QUEUES_PAGE_SIZE: &[u8] = b"250";

/// The number of entries per script when listing a queue with values.
const ENTRIES_PAGE_SIZE: &[u8] = b"64";

pub(crate) struct RedisStore {
    pub(crate) connection: Arc<Connection>,
    pub(crate) keyspace: Keyspace,
    subscriptions: Subscriptions<Vec<u8>>,
    id: String,
    ttl: Duration,
    /// The newest connection generation that has been reported to the core.
    reported_generation: AtomicU64,
}

impl RedisStore {
    /// Connects and checks the server. Also returns the task that serves the subscriptions.
    pub(crate) async fn connect(
        dialer: Dialer,
        options: &SessionOptions,
        NewSession { id, ttl, renew_now, .. }: NewSession,
    ) -> Result<(Self, impl Future<Output = ()> + Send + use<>), BackendError> {
        let SessionOptions { ref namespace, connect_timeout, request_timeout, .. } = *options;
        let keyspace = Keyspace::new(namespace, dialer.config().database_number(), &id);
        let connection = Arc::new(Connection::new(dialer, namespace, connect_timeout, request_timeout));
        connection.check_server().await?;

        let confirm_timeout = renewal_timeout(ttl).min(request_timeout);
        let subscriber = RedisSubscriber::new(connection.clone(), confirm_timeout);
        let (subscriptions, task) = Subscriptions::new(subscriber, renew_now);
        let reported_generation = AtomicU64::new(0);
        Ok((Self { connection, keyspace, subscriptions, id, ttl, reported_generation }, task))
    }

    /// Returns a script's arguments: the session's id, followed by `more`.
    pub(crate) fn args<'a>(&'a self, more: &[&'a [u8]]) -> Vec<&'a [u8]> {
        [&[self.id.as_bytes()], more].concat()
    }

    /// Runs a script on the session's keys, passing the session's id followed by `more`.
    async fn run(
        &self,
        what: &'static str,
        idempotency: Idempotency,
        script: &Script,
        more: &[&[u8]],
    ) -> Result<Reply, BackendError> {
        let keys = &self.keyspace.script_keys();
        let args = &self.args(more);
        let reply = self.connection.run(&Call { what, idempotency, script, keys, args }).await?;
        check_alive(what, reply)
    }

    /// Runs a script, and returns a receipt for its writes.
    pub(crate) async fn run_with_receipt(&self, call: &Call<'_>) -> Result<(Reply, Receipt), BackendError> {
        let (reply, receipt) =
            self.connection.run_with_receipt(self.connection.request_timeout(), call).await?;
        Ok((check_alive(call.what, reply)?, receipt))
    }

    /// Extends a permission error with the list of permissions that a session needs.
    fn add_required_permissions(&self, error: BackendError) -> BackendError {
        let remedy = format!(
            "the user needs +@read +@write +@scripting +@pubsub +@connection -@dangerous +time +info ~{0}:* &{0}:*",
            self.keyspace.key_prefix()
        );
        error.with_remedy(BackendErrorKind::PermissionDenied, &remedy)
    }

    fn name<'a>(&self, path: &'a KeyPath) -> &'a [u8] {
        self.keyspace.name(path).as_bytes()
    }
}

/// Fails if the script reported that the session has ended.
fn check_alive(what: &str, reply: Reply) -> Result<Reply, BackendError> {
    match reply.first() {
        Some(word) if word == b"lost" => Err(BackendError::session_ended(what)),
        _ => Ok(reply),
    }
}

fn is_ok(reply: &Reply) -> bool {
    reply.first().is_some_and(|word| word == b"ok")
}

impl Store for RedisStore {
    const NAME: &'static str = "Redis";

    async fn open(&self) -> Result<(), BackendError> {
        let what = "opening a session";
        let ttl = self.ttl.as_millis().to_string();
        let keys = &self.keyspace.script_keys();
        let args = &self.args(&[ttl.as_bytes()]);
        // If the reply is lost, the session is empty and expires.
        let call = Call { what, idempotency: ReadOnly, script: &scripts::OPEN, keys, args };

        let reply = self.connection.run_within(self.connection.connect_timeout(), &call).await;
        let reply = reply.map_err(|error| self.add_required_permissions(error))?;

        self.reported_generation.store(self.connection.generation(), Ordering::Relaxed);
        if is_ok(&reply) { Ok(()) } else { Err(corrupt(what)) }
    }

    async fn renew(&self) -> Result<(), BackendError> {
        let what = "renewing the session";
        let ttl = self.ttl.as_millis().to_string();
        let keys = &self.keyspace.script_keys();
        let args = &self.args(&[ttl.as_bytes()]);
        let call = Call { what, idempotency: ReadOnly, script: &scripts::RENEW, keys, args };

        let reply = self.connection.renew(self.ttl, &call, is_ok).await?;
        if is_ok(&reply) { Ok(()) } else { Err(BackendError::session_ended(what)) }
    }

    async fn close(&self) -> Result<(), BackendError> {
        self.run("closing the session", AtMostOnce, &scripts::CLOSE, &[]).await.map(drop)
    }

    async fn sweep(&self, is_awaited: bool) -> Result<Option<Duration>, BackendError> {
        const WHAT: &str = "removing expired sessions";
        // Each renewal also sweeps, which is enough as long as nobody is waiting.
        if !is_awaited {
            return Ok(None);
        }

        let reply = self.run(WHAT, ReadOnly, &scripts::SWEEP, &[]).await?;
        let next_expiry = reply.first().ok_or_else(|| corrupt(WHAT))?;
        Ok(codec::parse_delay(next_expiry))
    }

    async fn wait_reconnected(&self) {
        let before = self.reported_generation.load(Ordering::Relaxed);
        let generation = self.connection.wait_reconnected(before).await;
        self.reported_generation.store(generation, Ordering::Relaxed);
    }

    async fn enqueue(&self, queue: &KeyPath, entry: &NewEntry) -> Result<EnqueueReply, BackendError> {
        const WHAT: &str = "creating an entry";
        let attempt = entry.attempt.to_string();
        let mode = entry.mode.to_string();
        let more =
            [self.name(queue), attempt.as_bytes(), mode.as_bytes(), &entry.value, flag(entry.only_if_free)];

        let reply = self.run(WHAT, AtMostOnce, &scripts::ENQUEUE, &more).await?;
        reply::parse_enqueue(&reply, entry).ok_or_else(|| corrupt(WHAT))
    }

    async fn withdraw(
        &self,
        queue: &KeyPath,
        attempt: AttemptId,
        enqueue_status: EnqueueStatus,
    ) -> Result<Option<EntryRevision>, BackendError> {
        const WHAT: &str = "removing an entry";
        let attempt = attempt.to_string();
        let more = [self.name(queue), attempt.as_bytes(), flag(enqueue_status == EnqueueStatus::Unknown)];

        let reply = self.run(WHAT, AtMostOnce, &scripts::WITHDRAW, &more).await?;
        match reply.as_slice() {
            [word, ..] if word == b"gone" => Ok(None),
            reply => reply::parse_revision(reply, b"removed").map(Some).ok_or_else(|| corrupt(WHAT)),
        }
    }

    async fn update_entry(&self, queue: &KeyPath, change: &UpdateEntry) -> Result<UpdateReply, BackendError> {
        const WHAT: &str = "updating an entry";
        let attempt = change.attempt.to_string();
        let mode = change.mode.to_string();
        let version = change.if_version.map(codec::encode_version).unwrap_or_default();
        let more = [self.name(queue), attempt.as_bytes(), mode.as_bytes(), &change.value, version.as_bytes()];

        let reply = self.run(WHAT, AtMostOnce, &scripts::UPDATE_ENTRY, &more).await?;
        match reply.as_slice() {
            [word, ..] if word == b"differs" => Ok(UpdateReply::VersionDiffers),
            [word, ..] if word == b"none" => Ok(UpdateReply::NoEntry),
            reply => {
                reply::parse_revision(reply, b"done").map(UpdateReply::Done).ok_or_else(|| corrupt(WHAT))
            }
        }
    }

    async fn entry(&self, queue: &KeyPath, attempt: AttemptId) -> Result<Option<Entry>, BackendError> {
        const WHAT: &str = "reading an entry";
        let attempt = attempt.to_string();
        let more = [self.name(queue), attempt.as_bytes()];

        let reply = self.run(WHAT, ReadOnly, &scripts::ENTRY, &more).await?;
        let mut entries = codec::parse_entries(&reply).ok_or_else(|| corrupt(WHAT))?;
        Ok(entries.pop())
    }

    async fn entries(&self, queue: &KeyPath) -> Result<Vec<Entry>, BackendError> {
        const WHAT: &str = "listing entries";
        let mut entries = Vec::new();
        let mut after = Vec::new();

        loop {
            let more = [self.name(queue), &after, ENTRIES_PAGE_SIZE];
            let reply = self.run(WHAT, ReadOnly, &scripts::ENTRIES, &more).await?;
            let [last, page @ ..] = reply.as_slice() else { return Err(corrupt(WHAT)) };
            entries.extend(codec::parse_entries(page).ok_or_else(|| corrupt(WHAT))?);

            if last.is_empty() {
                return Ok(entries);
            }
            after.clone_from(last);
        }
    }

    async fn load_queue(&self, queue: &KeyPath, scope: ReplicaScope) -> Result<LoadedQueue, BackendError> {
        const WHAT: &str = "listing a queue";
        let script = match scope {
            ReplicaScope::Whole => &scripts::LOAD,
            ReplicaScope::Own => &scripts::PREDECESSOR,
        };

        let reply = self.run(WHAT, ReadOnly, script, &[self.name(queue)]).await?;
        reply::parse_load(&reply).ok_or_else(|| corrupt(WHAT))
    }

    async fn reload(&self) {}

    fn pending_expiry(&self, _queue: &KeyPath, _mode: Mode) -> Option<Duration> {
        None
    }

    fn watch_queue(
        &self,
        queue: &KeyPath,
        scope: ReplicaScope,
    ) -> impl Stream<Item = WatchEvent<Vec<EntryChange>>> + Send {
        let channel = match scope {
            ReplicaScope::Whole => self.keyspace.queue_channel(self.keyspace.name(queue)),
            ReplicaScope::Own => self.keyspace.predecessor_channel(self.keyspace.name(queue)),
        };
        self.subscriptions.subscribe(channel).map(|event| event.map(|message| codec::parse_changes(&message)))
    }

    /// Reads the queue again, because the cache may come from a primary that has been replaced.
    fn confirm_grant<'a>(&'a self, queue: &'a KeyPath, attempt: AttemptId) -> Option<GrantConfirmation<'a>> {
        if !self.connection.needs_replicas() {
            return None;
        }

        Some(Box::pin(async move {
            let what = "confirming a grant";
            let attempt = attempt.to_string();
            let keys = &self.keyspace.script_keys();
            let args = &self.args(&[self.name(queue), attempt.as_bytes()]);
            let call = Call { what, idempotency: ReadOnly, script: &scripts::CONFIRM_GRANT, keys, args };

            let (reply, receipt) = self.run_with_receipt(&call).await?;
            let rows = codec::parse_listing(&reply).ok_or_else(|| corrupt(what))?;
            receipt.wait(what, BackendErrorKind::Unavailable).await?;
            Ok(codec::contenders(&rows))
        }))
    }

    async fn queues(&self, kind: KeyKind, prefix: &str) -> Result<Vec<String>, BackendError> {
        const WHAT: &str = "listing queues";
        let mut found = Vec::new();
        let mut cursor = Vec::new();

        loop {
            let more = [kind.segment().as_bytes(), prefix.as_bytes(), &cursor, QUEUES_PAGE_SIZE];
            let mut reply = self.run(WHAT, ReadOnly, &scripts::QUEUES, &more).await?.into_iter();
            cursor = reply.next().ok_or_else(|| corrupt(WHAT))?;
            found.extend(reply.filter_map(|name| String::from_utf8(name).ok()));

            if cursor.is_empty() {
                return Ok(found);
            }
        }
    }

    async fn own_entries(&self) -> Result<Vec<OwnEntry>, BackendError> {
        const WHAT: &str = "listing the session's entries";
        let parse = |member: &Vec<u8>| {
            let (name, attempt) = std::str::from_utf8(member).ok()?.rsplit_once('/')?;
            Some(OwnEntry { queue: self.keyspace.parse_queue(name)?, attempt: attempt.parse().ok()? })
        };

        let mut entries = Vec::new();
        let mut cursor = Vec::new();
        loop {
            let reply =
                self.run(WHAT, ReadOnly, &scripts::OWN_ENTRIES, &[&cursor, OWN_ENTRIES_PAGE_SIZE]).await?;
            let [next, members @ ..] = reply.as_slice() else { return Err(corrupt(WHAT)) };
            entries.extend(members.iter().filter_map(parse));

            match next.strip_prefix(b":") {
                Some(next) if *next > *cursor => cursor = next.to_vec(),
                _ => return Ok(entries),
            }
        }
    }

    async fn read(&self, register: &KeyPath) -> Result<Option<VersionedValue>, BackendError> {
        register::read(self, register).await
    }

    async fn read_batch(&self, reads: &[BatchRead]) -> Result<Vec<Option<BatchAnswer>>, BackendError> {
        read_batch::read(self, reads).await
    }

    async fn register_matches(&self, register: &KeyPath, seen: &Fingerprint) -> Result<bool, BackendError> {
        read_batch::register_matches(self, register, seen).await
    }

    async fn write(
        &self,
        register: &KeyPath,
        write: RegisterWrite,
    ) -> Result<RegisterWriteOutcome, BackendError> {
        register::write(self, register, write).await
    }

    async fn delete(&self, register: &KeyPath, version: u64) -> Result<DeleteOutcome, BackendError> {
        register::delete(self, register, version).await
    }

    async fn register_keys(&self, kind: KeyKind, page: KeyPage) -> Result<Vec<Vec<u8>>, BackendError> {
        register::read_keys(self, kind, page).await
    }

    async fn follow_registers(
        &self,
        session: &dyn Session,
        followed: Followed<'_>,
        report: ReportRegisters<'_>,
    ) -> Result<(), BackendError> {
        let stamps = RedisStamps { connection: &self.connection, keyspace: &self.keyspace };
        poll_changed_registers(&stamps, session, followed, report).await
    }

    async fn load_register(&self, register: &KeyPath) -> Result<RegisterState, BackendError> {
        register::load(self, register).await
    }

    fn watch_register(
        &self,
        register: &KeyPath,
    ) -> impl Stream<Item = WatchEvent<Vec<RegisterState>>> + Send {
        let channel = self.keyspace.register_channel(self.keyspace.name(register));
        let changes = |message: Vec<u8>| codec::parse_register_state(&message).into_iter().collect();
        self.subscriptions.subscribe(channel).map(move |event| event.map(changes))
    }
}
