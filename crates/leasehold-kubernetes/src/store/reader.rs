//! A read-only connection, which needs only the `get` and `list` verbs.
//!
//! A reader cannot observe a session for a whole TTL or finish a staged write. Instead, it hides
//! sessions that are overdue by the server's clock, and shows a register as it was before the write
//! was staged.

use std::collections::HashSet;
use std::time::Duration;

use futures_util::future::try_join_all;
use leasehold_core::backend::read_only::Reader;
use leasehold_core::backend::{
    BackendError, BatchAnswer, BatchRead, Entry, Followed, KeyKind, KeyPage, KeyPath, ReportRegisters,
    Session, VersionedValue, async_trait, scan_registers,
};

use super::read_batch::{Listed, queues_to_list};
use super::register_feed::RegisterFeed;
use super::registers::{content_of, list_keys};
use crate::connection::Api;
use crate::layout::{Layout, register_name};
use crate::lease::{Lease, Record};

/// With more sessions than this, we list them all instead of reading them one by one.
const MAX_SINGLE_READS: usize = 4;

pub(crate) struct KubernetesReader {
    pub(crate) api: Api,
    pub(crate) layout: Layout,
}

impl KubernetesReader {
    /// Lists the selected Leases that belong to a live session.
    async fn list_live(&self, what: &'static str, selector: &str) -> Result<Vec<Lease>, BackendError> {
        let call = self.api.call(what);
        let listing = call.list(selector, 0, "").await?;
        let mut leases = self.layout.decode_all(listing.objects)?;

        let owners: HashSet<_> = leases.iter().filter_map(|lease| lease.owner.clone()).collect();
        let sessions = if owners.len() > MAX_SINGLE_READS {
            call.list(&self.layout.select_kind("session"), 0, "").await?.objects
        } else {
            let replies = try_join_all(owners.iter().map(|owner| call.get(owner))).await?;
            replies.into_iter().flatten().collect()
        };

        let mut alive = HashSet::new();
        for object in sessions {
            let lease = self.layout.decode(object)?;
            let Some(Record::Session { ttl_ms, .. }) = lease.record else { continue };
            if !lease.is_older_than(Duration::from_millis(ttl_ms), listing.server_time) {
                alive.insert(lease.name);
            }
        }

        leases.retain(|lease| lease.owner.as_ref().is_some_and(|owner| alive.contains(owner)));
        Ok(leases)
    }
}

#[async_trait]
impl Reader for KubernetesReader {
    async fn queues(&self, kind: KeyKind, prefix: &str) -> Result<Vec<KeyPath>, BackendError> {
        let leases = self.list_live("listing queues", &self.layout.select_kind("entry")).await?;

        let paths = leases
            .iter()
            .filter_map(|lease| KeyPath::parse_queue(&self.layout.namespace, &lease.entry_record()?.path));
        let is_wanted =
            |path: &KeyPath| path.native_kind() == Some(kind) && path.last_segment().starts_with(prefix);
        Ok(paths.filter(is_wanted).collect())
    }

    async fn entries(&self, queue: &KeyPath) -> Result<Vec<Entry>, BackendError> {
        let leases = self.list_live("listing entries", &self.layout.select_queue(queue)).await?;
        let mut entries: Vec<_> = leases.iter().filter_map(Lease::entry).collect();
        entries.sort_by_key(|entry| entry.order);
        Ok(entries)
    }

    async fn read(&self, register: &KeyPath) -> Result<Option<VersionedValue>, BackendError> {
        let call = self.api.call("reading a register");
        let Some(object) = call.get(&register_name(register)).await? else { return Ok(None) };
        content_of(&call, Some(&self.layout.decode(object)?))
    }

    async fn read_batch(&self, reads: &[BatchRead]) -> Result<Vec<Option<BatchAnswer>>, BackendError> {
        const WHAT: &str = "reading a batch";
        let mut listed = Listed::default();

        // A reader lists the whole queue even for a single entry.
        let queues = queues_to_list(reads, |_| true);
        if !queues.is_empty() {
            let leases = self.list_live(WHAT, &self.layout.select_queues(&queues)).await?;
            listed.add_queues(&queues, &leases);
        }
        listed.list_registers(&self.api.call(WHAT), &self.layout, reads).await?;

        Ok(listed.answers(reads))
    }

    async fn follow_registers(
        &self,
        session: &dyn Session,
        followed: Followed<'_>,
        report: ReportRegisters<'_>,
    ) -> Result<(), BackendError> {
        let feed = RegisterFeed { api: &self.api, layout: &self.layout, lease_session: None, followed };
        feed.follow(session, report).await
    }

    async fn registers(
        &self,
        kind: KeyKind,
        prefix: &str,
        after: &str,
        count: usize,
    ) -> Result<Vec<KeyPath>, BackendError> {
        let call = &self.api.call("listing registers");
        let read_keys = |page: KeyPage| async move {
            list_keys(call, &self.layout, None, kind, &page.after, page.limit).await
        };
        scan_registers(&self.layout.namespace, kind, prefix, after, count, read_keys).await
    }
}
