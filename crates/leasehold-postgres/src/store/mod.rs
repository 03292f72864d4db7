//! A session's requests, implemented as calls to the functions in `layout.sql`.
//!
//! # Implementation
//!
//! 1. A session has two connections, both of which are established before the session opens.
//!    Requests run in order on the first, where they may wait for a queue's lock. Renewals and
//!    notifications use the second, which never waits for such a lock.
//! 2. Behind a pooler there are no notifications, and a second connection could wait forever for a
//!    place in the pool. The session therefore uses a single connection.
//! 3. If the server refuses the second connection later, renewals use the first, so that a session
//!    that can be granted a lock can also renew.
//! 4. Reads hide the entries of expired sessions, and loading a queue removes them, so a waiter
//!    doesn't have to sweep the whole database to succeed. If the removal fails, it isn't retried
//!    on that queue for a while.
//! 5. A primary that has been replaced can show a removal that never reached its synchronous
//!    standby. With such standbys, a grant therefore needs a commit after the rule is satisfied:
//!    either the enqueue itself, if the queue was empty, or a [confirmation](Store::confirm_grant).
//!    Once the standby has that commit, it has all earlier ones too.
//! 6. Any promotion can forget a holder, so confirmations fail until [that holder's deadline has
//!    passed](crate::connection::incarnation).

pub(crate) mod batcher;
mod read_batch;
pub(crate) mod reader;
mod stamps;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, StreamExt};
use leasehold_core::backend::read_only::Reader;
use leasehold_core::backend::replica::{
    EntryChange, QueueSnapshot, RegisterState, Subscriptions, WatchEvent,
};
use leasehold_core::backend::store::{
    EnqueueReply, EntryRevision, LoadedQueue, NewSession, ReplicaScope, Store, UpdateReply,
};
use leasehold_core::backend::sync::Mutex;
use leasehold_core::backend::{
    AttemptId, BackendError, BackendErrorKind, BatchAnswer, BatchRead, Contenders, DeleteOutcome,
    EnqueueStatus, Entry, Finding, Fingerprint, Followed, GrantConfirmation, KeyKind, KeyPage, KeyPath, Mode,
    NewEntry, OwnEntry, RegisterWrite, RegisterWriteOutcome, ReportRegisters, Session, SessionOptions,
    UpdateEntry, VersionedValue, random_id,
};
use tokio::time::Instant;

use self::batcher::{Batcher, Operation};
use self::reader::PostgresReader;
use crate::connection::dialer::Dialer;
use crate::connection::inbox::{RELOAD, owner_channel, watch_channel};
use crate::connection::subscriber::{PostgresSubscriber, parse_event};
use crate::connection::{Call, Connection, Destination};
use crate::layout::{Durability, ensure_layout};
use crate::reply::{self, Reply};
use crate::sql::sql;

/// How long to wait for a second primary to answer. An unresponsive server delays each new session
/// by this much.
const SPLIT_BRAIN_CHECK_TIMEOUT: Duration = Duration::from_millis(1500);

/// How long to back off after failing to remove a queue's expired entries.
const SWEEP_RETRY_DELAY: Duration = Duration::from_secs(1);

/// The outcome of removing a queue's expired entries.
enum SweepOutcome {
    /// Entries were removed, so the queue has changed.
    Removed,
    /// No entry was removed.
    NothingRemoved,
    /// This sweep or a recent one has failed.
    Failing,
}

pub(crate) struct PostgresStore {
    id: String,
    reader: PostgresReader,
    requests: Arc<Connection>,
    renewals: Arc<Connection>,
    batcher: Batcher,
    subscriptions: Subscriptions<String>,
    pub(crate) durability: Durability,
    /// The attempts that don't need confirmation. Each is kept until it is granted or withdrawn.
    placed_first: Mutex<HashSet<AttemptId>>,
    failed_sweeps: Mutex<HashMap<KeyPath, Instant>>,
}

impl PostgresStore {
    /// Opens the connections and checks the server. Returns the store and its task.
    pub(crate) async fn connect(
        dialer: Arc<Dialer>,
        options: &SessionOptions,
        session: NewSession,
    ) -> Result<(Self, impl Future<Output = ()> + Send + use<>), BackendError> {
        const WHAT: &str = "opening a session";
        let destination = Arc::new(Destination { ttl: session.ttl, ..Destination::new(dialer, options) });
        let requests = Arc::new(Connection::new(destination.clone()));
        let deadline = Instant::now() + options.connect_timeout;

        let server = requests.server(deadline, WHAT).await?;
        let renewals =
            if server.is_pooled { requests.clone() } else { Arc::new(Connection::new(destination.clone())) };

        let (durability, _) =
            tokio::try_join!(ensure_layout(&requests, deadline), renewals.server(deadline, WHAT))?;

        let remaining = deadline.saturating_duration_since(Instant::now());
        let timeout = SPLIT_BRAIN_CHECK_TIMEOUT.min(remaining / 3);
        let settings = destination.settings();
        destination.dialer.check_single_primary(WHAT, &server.instance, settings, timeout).await?;
        let _ = destination.opened.set(());
        requests.check_incarnation(deadline).await?;

        let (batcher, batches) = Batcher::new(requests.clone());
        let subscriber = PostgresSubscriber::new(renewals.clone(), session.id.clone());
        let (subscriptions, subscribed) = Subscriptions::new(subscriber, session.renew_now);
        let reader = PostgresReader { requests: requests.clone(), namespace: options.namespace.clone() };
        let task = async {
            tokio::join!(batches, subscribed);
        };

        let store = Self {
            id: session.id,
            reader,
            requests,
            renewals,
            batcher,
            subscriptions,
            durability,
            placed_first: Mutex::default(),
            failed_sweeps: Mutex::default(),
        };
        Ok((store, task))
    }

    /// Removes a batch of the queue's expired entries. Returns `true` if there were any.
    async fn sweep_queue(&self, queue: &KeyPath) -> Result<bool, BackendError> {
        let statement = sql!("SELECT leasehold.sweep_queue({}, {})", queue, self.batcher.hint(queue));
        let call = Call::repeatable("removing expired entries", statement);
        let reply = self.requests.call(&call).await?;
        Ok(reply.is_true())
    }

    /// Like [`Self::sweep_queue`], but sends nothing if a sweep has just failed.
    async fn sweep_queue_unless_failing(&self, queue: &KeyPath) -> SweepOutcome {
        self.failed_sweeps.lock().retain(|_, failed_at| failed_at.elapsed() < SWEEP_RETRY_DELAY);
        if self.failed_sweeps.lock().contains_key(queue) {
            return SweepOutcome::Failing;
        }

        let Ok(has_removed) = self.sweep_queue(queue).await else {
            self.failed_sweeps.lock().insert(queue.clone(), Instant::now());
            return SweepOutcome::Failing;
        };
        if has_removed { SweepOutcome::Removed } else { SweepOutcome::NothingRemoved }
    }

    /// Parses the reply for a new entry and records whether it can be granted without confirmation.
    fn record_placed(&self, attempt: AttemptId, reply: &Reply) -> Result<EnqueueReply, BackendError> {
        let order = reply.number(1)?;
        let len = reply.number(2).ok();

        let contenders = match reply.listing() {
            Ok(listing) if !listing.is_empty() => {
                let mut contenders: Contenders = listing.iter().map(|listed| listed.contender).collect();
                contenders.set_revision(order);
                Some(contenders)
            }
            // The entry exists, so a damaged listing must not look like a refusal.
            Ok(_) | Err(_) => None,
        };

        let is_alone = contenders.as_ref().is_some_and(|all| all.len() == 1);
        if self.durability.has_synchronous_standby && is_alone {
            self.placed_first.lock().insert(attempt);
        }

        Ok(EnqueueReply::Placed { order, version: order, len, contenders })
    }

    /// Returns the version that a write created, provided that it is still the register's latest
    /// write.
    async fn find_write(&self, register: &KeyPath, write_id: &str, deadline: Instant) -> Option<u64> {
        // The row lock is a write, so the reply waits until the register's write is durable.
        let statement = sql!(
            "SELECT version FROM leasehold.registers WHERE path = {} AND last_write = {} FOR KEY SHARE",
            register,
            write_id
        );
        let call = Call::repeatable("checking a write", statement);

        let rows = self.requests.run_until(deadline, &call).await.ok()?;
        rows.first()?.get(0)?.parse().ok()
    }
}

fn entry_revision(reply: &Reply) -> Result<EntryRevision, BackendError> {
    Ok(EntryRevision { revision: reply.number(1)?, is_own: reply.number::<u8>(2)? == 1 })
}

impl Store for PostgresStore {
    const NAME: &'static str = "PostgreSQL";

    async fn open(&self) -> Result<(), BackendError> {
        let Destination { ttl, connect_timeout, .. } = *self.requests.destination;
        let statement = sql!("SELECT leasehold.open_session({}, {})", self.id, ttl.as_millis() as u64);
        let call = Call::repeatable("opening a session", statement);

        let rows = self.requests.run_until(Instant::now() + connect_timeout, &call).await?;
        Reply::of_call(call.what, &rows).map(drop)
    }

    async fn renew(&self) -> Result<(), BackendError> {
        let call =
            Call::repeatable("renewing the session", sql!("SELECT leasehold.renew_session({})", self.id));
        let (connection, server) = match self.renewals.server_for_renewal(call.what).await {
            Ok(server) => (&self.renewals, server),
            Err(error) => (&self.requests, self.requests.current_server().ok_or(error)?),
        };

        // A forgotten holder must not stay alive unless it can find out about its loss.
        if !self.requests.destination.incarnation.remaining_delay().is_zero() {
            self.requests.server_for_renewal(call.what).await?;
        }

        let rows = connection.renew_on(&server, &call).await?;
        Reply::of_call(call.what, &rows).map(drop)
    }

    async fn close(&self) -> Result<(), BackendError> {
        let call = Call::write("closing the session", sql!("SELECT leasehold.close_session({})", self.id));

        loop {
            let reply = self.requests.call(&call).await?;
            let has_more = reply.is_true();
            if !has_more {
                return Ok(());
            }
        }
    }

    /// Sweeps even when there are no waiters, because the server never removes anything on its own.
    async fn sweep(&self, is_awaited: bool) -> Result<Option<Duration>, BackendError> {
        let statement = sql!(
            "SELECT concat_ws(' ', leasehold.sweep(), (SELECT ceil(1000 * (date_part('epoch', min(expires_at)) \
             - date_part('epoch', statement_timestamp())))::bigint \
             FROM leasehold.sessions WHERE {} AND expires_at > statement_timestamp() AND id <> {}))",
            is_awaited,
            self.id
        );
        let call = Call::repeatable("removing expired sessions", statement);

        loop {
            let reply = self.requests.call(&call).await?;
            let has_more = reply.is_true();
            if !has_more {
                let next_expiry = reply.number(1).ok().map(Duration::from_millis);
                return Ok(next_expiry);
            }
        }
    }

    async fn wait_reconnected(&self) {
        self.requests.destination.reconnected.notified().await;
    }

    fn warnings(&self) -> Vec<Finding> {
        let Durability { crash_warning, sequence_warning, .. } = &self.durability;
        let timeline_warning = self.requests.destination.incarnation.timeline_warning();
        [crash_warning, sequence_warning, &timeline_warning].into_iter().flatten().cloned().collect()
    }

    fn needs_polling(&self) -> bool {
        // Without a connection, the watches end.
        self.renewals.current_server().is_some_and(|server| server.is_pooled)
    }

    async fn enqueue(&self, queue: &KeyPath, entry: &NewEntry) -> Result<EnqueueReply, BackendError> {
        let NewEntry { attempt, mode, value, only_if_free } = entry;
        let mut deadline = self.requests.deadline();

        loop {
            let expression = sql!(
                "leasehold.enqueue({}, {}, {}, {}, {}, {}, {})",
                self.id,
                queue,
                attempt,
                mode,
                value,
                only_if_free,
                self.batcher.hint(queue)
            );
            let reply = self.batcher.run(Operation::Enqueue, queue, expression, deadline).await?;

            match reply.outcome() {
                "placed" => return self.record_placed(*attempt, &reply),
                "exists" => {
                    let order = reply.number(1)?;
                    let version = reply.number(2)?;
                    return Ok(EnqueueReply::Placed { order, version, len: None, contenders: None });
                }
                "busy" => return Ok(EnqueueReply::Busy),
                "withdrawn" => return Ok(EnqueueReply::Withdrawn),
                "stale" => {
                    let has_removed = self.sweep_queue(queue).await?;
                    // The timeout only restarts after progress, so the loop terminates.
                    if has_removed {
                        deadline = self.requests.deadline();
                    }
                }
                _ => return Err(reply.corrupt()),
            }
        }
    }

    async fn withdraw(
        &self,
        queue: &KeyPath,
        attempt: AttemptId,
        enqueue_status: EnqueueStatus,
    ) -> Result<Option<EntryRevision>, BackendError> {
        self.placed_first.lock().remove(&attempt);

        let needs_tombstone = enqueue_status == EnqueueStatus::Unknown;
        let hint = self.batcher.hint(queue);
        let expression =
            sql!("leasehold.withdraw({}, {}, {}, {}, {})", self.id, queue, attempt, needs_tombstone, hint);
        let reply =
            self.batcher.run(Operation::Withdraw, queue, expression, self.requests.deadline()).await?;

        match reply.outcome() {
            "removed" => entry_revision(&reply).map(Some),
            "gone" => Ok(None),
            _ => Err(reply.corrupt()),
        }
    }

    async fn update_entry(&self, queue: &KeyPath, change: &UpdateEntry) -> Result<UpdateReply, BackendError> {
        let UpdateEntry { attempt, mode, value, if_version } = change;
        let statement = sql!(
            "SELECT leasehold.update_entry({}, {}, {}, {}, {}, {})",
            self.id,
            queue,
            attempt,
            mode,
            value,
            if_version
        );

        let reply = self.requests.call(&Call::write("updating an entry", statement)).await;
        // The server does not notify a session of its own changes.
        self.requests.destination.inbox.send(owner_channel(queue), RELOAD);

        let reply = reply?;
        match reply.outcome() {
            "done" => entry_revision(&reply).map(UpdateReply::Done),
            "differs" => Ok(UpdateReply::VersionDiffers),
            "gone" => Ok(UpdateReply::NoEntry),
            _ => Err(reply.corrupt()),
        }
    }

    async fn entry(&self, queue: &KeyPath, attempt: AttemptId) -> Result<Option<Entry>, BackendError> {
        let conditions = sql!("AND attempt = {} AND queue IS NOT DISTINCT FROM {}", attempt, queue);
        Ok(self.reader.select_entries("reading an entry", conditions).await?.pop())
    }

    async fn entries(&self, queue: &KeyPath) -> Result<Vec<Entry>, BackendError> {
        let conditions = sql!(
            "AND queue = {} AND entry_order > leasehold.empty_up_to({}) ORDER BY entry_order",
            queue,
            self.batcher.hint(queue)
        );
        self.reader.select_entries("listing entries", conditions).await
    }

    async fn load_queue(&self, queue: &KeyPath, scope: ReplicaScope) -> Result<LoadedQueue, BackendError> {
        let only_own = scope == ReplicaScope::Own;
        let hint = self.batcher.hint(queue);
        let statement = sql!("SELECT leasehold.load_queue({}, {}, {}, {})", self.id, queue, only_own, hint);
        let call = Call::repeatable("listing a queue", statement);

        loop {
            let reply = self.requests.call(&call).await?;

            let mut next_expiry = reply.number(3).ok().map(Duration::from_millis);
            if next_expiry == Some(Duration::ZERO) {
                match self.sweep_queue_unless_failing(queue).await {
                    SweepOutcome::Removed => continue,
                    SweepOutcome::NothingRemoved => {}
                    // The listing is still correct.
                    SweepOutcome::Failing => next_expiry = Some(SWEEP_RETRY_DELAY),
                }
            }

            let snapshot = QueueSnapshot { revision: reply.number(1)?, entries: reply.listing()? };
            return Ok(LoadedQueue { snapshot, next_expiry, entries_ahead: reply.number(2)? });
        }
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
            ReplicaScope::Whole => watch_channel(queue),
            ReplicaScope::Own => owner_channel(queue),
        };
        self.subscriptions.subscribe(channel).map(|event| parse_event(event, reply::parse_change))
    }

    fn confirm_grant<'a>(&'a self, queue: &'a KeyPath, attempt: AttemptId) -> Option<GrantConfirmation<'a>> {
        let Destination { incarnation, dialer, .. } = &*self.requests.destination;
        if !queue.native_kind().is_some_and(KeyKind::is_only_observed)
            && let Err(error) = incarnation.allow_grant(dialer.endpoint())
        {
            return Some(Box::pin(async { Err(error) }));
        }

        if !self.durability.has_synchronous_standby {
            return None;
        }

        let was_placed_first = self.placed_first.lock().remove(&attempt);
        if was_placed_first {
            return None;
        }

        let statement =
            sql!("SELECT leasehold.confirm_grant({}, {}, {})", queue, attempt, self.batcher.hint(queue));
        Some(Box::pin(async move {
            let reply = self.requests.call(&Call::repeatable("confirming a grant", statement)).await?;
            Ok(reply.listing()?.iter().map(|listed| listed.contender).collect())
        }))
    }

    async fn queues(&self, kind: KeyKind, prefix: &str) -> Result<Vec<String>, BackendError> {
        self.reader.queue_names(kind, prefix).await
    }

    async fn own_entries(&self) -> Result<Vec<OwnEntry>, BackendError> {
        let statement = sql!("SELECT queue, attempt FROM leasehold.entries WHERE session = {}", self.id);
        let rows = self.requests.run(&Call::repeatable("listing the session's entries", statement)).await?;

        let entries = rows.iter().filter_map(|row| {
            let queue = KeyPath::parse_queue(&self.reader.namespace, row.get(0)?)?;
            Some(OwnEntry { queue, attempt: row.get(1)?.parse().ok()? })
        });
        Ok(entries.collect())
    }

    async fn read(&self, register: &KeyPath) -> Result<Option<VersionedValue>, BackendError> {
        self.reader.read(register).await
    }

    async fn read_batch(&self, reads: &[BatchRead]) -> Result<Vec<Option<BatchAnswer>>, BackendError> {
        read_batch::read(&self.requests, reads, |queue| self.batcher.hint(queue)).await
    }

    async fn register_matches(&self, register: &KeyPath, seen: &Fingerprint) -> Result<bool, BackendError> {
        self.reader.register_matches(register, seen).await
    }

    async fn write(
        &self,
        register: &KeyPath,
        write: RegisterWrite,
    ) -> Result<RegisterWriteOutcome, BackendError> {
        let write_id = random_id()?;
        let held = write.if_held.as_ref();
        let deadline = self.requests.deadline();
        let statement = sql!(
            "SELECT leasehold.write_register({}, {}, {}, {}, {}, {}, {}, {}, {})",
            self.id,
            register,
            write.value,
            write_id,
            write.if_version,
            held.map(|held| &held.queue),
            held.map(|held| held.attempt),
            held.map(|held| held.order),
            held.map(|held| held.mode.unmarked())
        );

        let call = Call::write("writing a register", statement);
        let reply = match self.requests.call(&call).await {
            // Never repeat the write, but check whether it was applied.
            Err(error) if error.kind() == BackendErrorKind::Indeterminate => {
                let version = self.find_write(register, &write_id, deadline).await.ok_or(error)?;
                return Ok(RegisterWriteOutcome::Written { version });
            }
            reply => reply?,
        };

        match reply.outcome() {
            "written" => Ok(RegisterWriteOutcome::Written { version: reply.number(1)? }),
            "differs" => Ok(RegisterWriteOutcome::VersionDiffers),
            "not-held" => Ok(RegisterWriteOutcome::NotHeld),
            _ => Err(reply.corrupt()),
        }
    }

    async fn delete(&self, register: &KeyPath, version: u64) -> Result<DeleteOutcome, BackendError> {
        let statement = sql!("SELECT leasehold.delete_register({}, {}, {})", self.id, register, version);
        let reply = self.requests.call(&Call::write("deleting a register", statement)).await?;
        match reply.outcome() {
            "deleted" => Ok(DeleteOutcome::Deleted),
            "differs" => Ok(DeleteOutcome::VersionDiffers),
            _ => Err(reply.corrupt()),
        }
    }

    async fn register_keys(&self, kind: KeyKind, page: KeyPage) -> Result<Vec<Vec<u8>>, BackendError> {
        self.reader.register_keys(kind, page).await
    }

    async fn follow_registers(
        &self,
        session: &dyn Session,
        followed: Followed<'_>,
        report: ReportRegisters<'_>,
    ) -> Result<(), BackendError> {
        self.reader.follow_registers(session, followed, report).await
    }

    async fn load_register(&self, register: &KeyPath) -> Result<RegisterState, BackendError> {
        let call =
            Call::repeatable("waiting for a register", sql!("SELECT leasehold.load_register({})", register));
        let reply = self.requests.call(&call).await?;
        Ok(RegisterState { version: reply.number(1)?, revision: reply.number(2)? })
    }

    fn watch_register(
        &self,
        register: &KeyPath,
    ) -> impl Stream<Item = WatchEvent<Vec<RegisterState>>> + Send {
        let events = self.subscriptions.subscribe(watch_channel(register));
        events.map(|event| parse_event(event, reply::parse_register_state))
    }
}
