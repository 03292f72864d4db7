//! Follows the registers under a prefix, with a watch on their range.
//!
//! # Implementation
//!
//! 1. We open the watch, list the range at one revision, and then apply the later events.
//! 2. A regular *check* asks for the number of keys, and for the keys that were written since the
//!    last revision that we verified. If we have those versions, we have every key that exists. If
//!    the numbers agree too, we have no others.
//! 3. The events up to a check's revision may still be on their way, so we wait for them. No later
//!    event is applied until the check has passed.
//! 4. After a failed check or an interrupted watch, we return, and the engine starts over. Resuming
//!    the watch would be cheaper, but a restored cluster reuses revisions.
//! 5. Only reads are sent, and dropping the future cancels the watch.

use std::collections::HashMap;
use std::time::Duration;

use etcd_client::{Event, EventType, GetOptions, GetResponse, KeyValue, WatchResponse};
use futures_util::StreamExt;
use leasehold_core::backend::replica::WatchEvent;
use leasehold_core::backend::{
    BackendError, BackendErrorKind, KeyKind, KeyPath, RegisterRead, RegisterReport, ReportRegisters,
    check_interval, collect_yielding,
};
use tokio::time::{Instant, sleep_until, timeout};

use crate::connection::Connection;
use crate::connection::listing::{self, PrefixRange};
use crate::connection::watch_mux::{KeyRange, WatchMux, WatchSubscription};
use crate::error::corrupt;
use crate::keys::Keyspace;
use crate::register;

const WHAT: &str = "reading registers";

/// The registers of one kind whose last segment starts with a prefix.
pub(crate) struct FollowedRange<'a> {
    connection: &'a Connection,
    keyspace: &'a Keyspace,
    kind: KeyKind,
    /// The start that the keys of this kind share.
    directory: String,
    keys: PrefixRange,
}

impl<'a> FollowedRange<'a> {
    pub(crate) fn new(
        connection: &'a Connection,
        keyspace: &'a Keyspace,
        kind: KeyKind,
        prefix: &str,
    ) -> Self {
        let directory = keyspace.prefix(kind);
        let keys = PrefixRange::new(&format!("{directory}{prefix}"));
        Self { connection, keyspace, kind, directory, keys }
    }

    pub(crate) async fn report_once(self, report: ReportRegisters<'_>) -> Result<(), BackendError> {
        let listing = listing::list_large(self.connection, WHAT, &self.keys).await?;
        let registers = listing.kvs.into_iter().filter_map(|kv| self.read(&kv));
        report(RegisterReport::All(collect_yielding(registers).await));
        Ok(())
    }

    pub(crate) async fn follow(
        self,
        watch_mux: &WatchMux,
        ttl: Duration,
        report: ReportRegisters<'_>,
    ) -> Result<(), BackendError> {
        // A denied watch ends the session's whole stream, which makes every other feed start over.
        // A read needs the same permission, so try that first.
        self.get(GetOptions::new().with_count_only()).await?;

        let _listening = self.connection.register_listener();
        let watch = self.open_watch(watch_mux).await?;
        let mut feed = Feed { range: self, watch, known: HashMap::new(), verified: 0, report };
        feed.list().await?;

        loop {
            let is_in_sync = feed.run_round(ttl).await?;
            if !is_in_sync {
                return Ok(());
            }
        }
    }

    async fn get(&self, options: GetOptions) -> Result<GetResponse, BackendError> {
        listing::get(self.connection, WHAT, self.keys.from.as_bytes(), &self.keys.to, options).await
    }

    async fn open_watch(&self, watch_mux: &WatchMux) -> Result<WatchSubscription, BackendError> {
        let PrefixRange { from, to } = self.keys.clone();
        let mut watch = watch_mux.watch(KeyRange { from, to: Some(to), with_previous: false });

        match timeout(self.connection.request_timeout(), watch.next()).await {
            Ok(Some(WatchEvent::Resync)) => Ok(watch),
            Ok(Some(WatchEvent::Denied(error))) => Err(error),
            _ => {
                let message =
                    format!("{WHAT}: etcd at {} did not open the watch", self.connection.endpoint());
                Err(BackendError::new(BackendErrorKind::Unavailable, message))
            }
        }
    }

    /// Returns `None` for a foreign key.
    fn register_at(&self, kv: &KeyValue) -> Option<KeyPath> {
        let segment = kv.key_str().ok()?.strip_prefix(&self.directory)?;
        KeyPath::from_listing(&self.keyspace.namespace, self.kind, segment)
    }

    /// Returns what to report for a key that exists.
    fn read(&self, kv: &KeyValue) -> Option<RegisterRead> {
        Some((self.register_at(kv)?, register::content(WHAT, std::slice::from_ref(kv))))
    }
}

/// What we know of a key's last write.
struct Known {
    revision: i64,
    value_bytes: usize,
}

struct Feed<'a, 'r> {
    range: FollowedRange<'a>,
    watch: WatchSubscription,
    /// Every key in the range, even if it isn't a register, because a check counts them all.
    known: HashMap<Box<[u8]>, Known>,
    /// A revision at which `known` was right.
    verified: i64,
    report: ReportRegisters<'r>,
}

impl Feed<'_, '_> {
    async fn list(&mut self) -> Result<(), BackendError> {
        let listing = listing::list_large(self.range.connection, WHAT, &self.range.keys).await?;
        self.verified = listing.revision;

        self.known.reserve(listing.kvs.len());
        let registers = collect_yielding(listing.kvs.into_iter().filter_map(|kv| self.put(&kv))).await;
        (self.report)(RegisterReport::All(registers));
        Ok(())
    }

    /// Applies events until a check is due, and runs it. Returns `false` if we must start over.
    async fn run_round(&mut self, ttl: Duration) -> Result<bool, BackendError> {
        // Before version 3.7, the server loads every value for a check without sending them.
        let value_bytes = self.known.values().map(|key| key.value_bytes).sum();
        let due = Instant::now() + check_interval(ttl, value_bytes);

        loop {
            let response = tokio::select! {
                biased;
                () = sleep_until(due) => break,
                response = self.next_events() => response,
            };
            let Some(response) = response else { return Ok(false) };
            self.apply(response.events())?;
        }

        let changed_keys = GetOptions::new().with_keys_only().with_min_mod_revision(self.verified + 1);
        let check = self.range.get(changed_keys).await?;
        timeout(ttl / 8, self.catch_up_with(&check)).await.unwrap_or(Ok(false))
    }

    /// Returns `None` if the watch has ended. Cancel safe.
    async fn next_events(&mut self) -> Option<WatchResponse> {
        match self.watch.next().await {
            Some(WatchEvent::Changed(response)) => Some(response),
            _ => None,
        }
    }

    /// Applies events until we agree with `check`. Returns `false` if we never will.
    async fn catch_up_with(&mut self, check: &GetResponse) -> Result<bool, BackendError> {
        let revision = check.header().ok_or_else(|| corrupt(WHAT))?.revision();
        if revision < self.verified {
            return Ok(false);
        }

        let mut later = Vec::new();
        while !self.agrees_with(check) {
            if !later.is_empty() {
                return Ok(false);
            }
            let Some(response) = self.next_events().await else { return Ok(false) };

            let is_due = |event: &Event| event.kv().is_some_and(|kv| kv.mod_revision() <= revision);
            let (due, rest) = response.events().split_at(response.events().partition_point(is_due));
            self.apply(due)?;
            later = rest.to_vec();
        }

        self.verified = revision;
        self.apply(&later)?;
        Ok(true)
    }

    fn agrees_with(&self, check: &GetResponse) -> bool {
        let is_known =
            |kv: &KeyValue| self.known.get(kv.key()).is_some_and(|key| key.revision == kv.mod_revision());
        usize::try_from(check.count()) == Ok(self.known.len()) && check.kvs().iter().all(is_known)
    }

    fn apply(&mut self, events: &[Event]) -> Result<(), BackendError> {
        let mut changes = Vec::new();
        for event in events {
            let kv = event.kv().ok_or_else(|| corrupt(WHAT))?;
            if kv.mod_revision() <= self.verified {
                continue;
            }

            let change = match event.event_type() {
                EventType::Put => self.put(kv),
                EventType::Delete => self.remove(kv),
            };
            changes.extend(change);
        }

        if !changes.is_empty() {
            (self.report)(RegisterReport::Partial(changes));
        }
        Ok(())
    }

    /// Records a write, and returns what to report.
    fn put(&mut self, kv: &KeyValue) -> Option<RegisterRead> {
        let known = Known { revision: kv.mod_revision(), value_bytes: kv.value().len() };
        self.known.insert(kv.key().into(), known);
        self.range.read(kv)
    }

    /// Records a deletion, and returns what to report.
    fn remove(&mut self, kv: &KeyValue) -> Option<RegisterRead> {
        self.known.remove(kv.key());
        Some((self.range.register_at(kv)?, Ok(None)))
    }
}
