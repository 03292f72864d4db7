//! Read operations shared by sessions and read-only connections. They only need `SELECT` on the
//! tables.

use std::sync::Arc;

use leasehold_core::backend::read_only::Reader;
use leasehold_core::backend::{
    BackendError, BatchAnswer, BatchRead, Entry, Fingerprint, Followed, KeyKind, KeyPage, KeyPath, Namespace,
    ReportRegisters, Session, SessionOptions, VersionedValue, async_trait, collect_yielding,
    poll_changed_registers, scan_registers,
};
use tokio::time::Instant;

use super::read_batch;
use crate::connection::dialer::Dialer;
use crate::connection::{Call, Connection, Destination};
use crate::error::corrupt;
use crate::layout::ensure_layout;
use crate::reply;
use crate::sql::{ENTRY_HEADER, LIVE_ENTRIES, sql};

/// The number of queues to list per statement.
const QUEUES_PAGE_SIZE: usize = 500;

pub(crate) struct PostgresReader {
    pub(super) requests: Arc<Connection>,
    pub(super) namespace: Namespace,
}

impl PostgresReader {
    /// Opens a read-only connection, and checks the layout.
    pub(crate) async fn connect(dialer: Arc<Dialer>, options: &SessionOptions) -> Result<Self, BackendError> {
        let destination = Destination { is_read_only: true, ..Destination::new(dialer, options) };
        let requests = Arc::new(Connection::new(Arc::new(destination)));

        let deadline = Instant::now() + options.connect_timeout;
        requests.server(deadline, "opening a session").await?;
        ensure_layout(&requests, deadline).await?;
        let _ = requests.destination.opened.set(());

        Ok(Self { requests, namespace: options.namespace.clone() })
    }

    pub(super) async fn select_entries(
        &self,
        what: &'static str,
        conditions: String,
    ) -> Result<Vec<Entry>, BackendError> {
        let statement =
            format!("SELECT {ENTRY_HEADER}, encode(value, 'hex') FROM {LIVE_ENTRIES} {conditions}");
        let rows = self.requests.run(&Call::repeatable(what, statement)).await?;
        rows.iter().map(|row| reply::parse_entry(row).ok_or_else(|| corrupt(what))).collect()
    }

    async fn select_register(&self, statement: String) -> Result<Option<VersionedValue>, BackendError> {
        const WHAT: &str = "reading a register";
        let rows = self.requests.run(&Call::repeatable(WHAT, statement)).await?;

        let Some(row) = rows.first() else { return Ok(None) };
        let value = reply::parse_register(row).ok_or_else(|| corrupt(WHAT))?;
        Ok(Some(value))
    }

    /// Runs a query for paths of this kind, and returns the paths without their prefix.
    async fn select_keys(
        &self,
        what: &'static str,
        kind: KeyKind,
        query: impl FnOnce(&str) -> String,
    ) -> Result<Vec<String>, BackendError> {
        let prefix = KeyPath::prefix(&self.namespace, kind);
        let rows = self.requests.run(&Call::repeatable(what, query(&prefix))).await?;
        Ok(rows.iter().filter_map(|row| Some(row.get(0)?.strip_prefix(&prefix)?.to_owned())).collect())
    }

    pub(super) async fn queue_names(&self, kind: KeyKind, prefix: &str) -> Result<Vec<String>, BackendError> {
        let mut found = Vec::<String>::new();
        loop {
            let from = match found.last() {
                // Paths never contain spaces, so this string sorts immediately after the last path.
                Some(last) => format!("{last} "),
                None => prefix.to_owned(),
            };
            let query = |start: &str| {
                sql!(
                    "SELECT DISTINCT queue FROM leasehold.entries e WHERE queue >= {} AND queue < {} \
                     AND (SELECT expires_at FROM leasehold.sessions WHERE id = e.session) > statement_timestamp() \
                     ORDER BY queue LIMIT {}",
                    format!("{start}{from}"),
                    format!("{start}{prefix}\x7f"),
                    QUEUES_PAGE_SIZE as u64
                )
            };

            let page = self.select_keys("listing queues", kind, query).await?;
            let is_last = page.len() < QUEUES_PAGE_SIZE;
            found.extend(page);
            if is_last {
                return Ok(found);
            }
        }
    }

    pub(super) async fn register_keys(
        &self,
        kind: KeyKind,
        page: KeyPage,
    ) -> Result<Vec<Vec<u8>>, BackendError> {
        let KeyPage { after, before, limit } = page;
        let query = |prefix: &str| {
            let after = String::from_utf8_lossy(&after);
            sql!(
                "SELECT path FROM leasehold.registers WHERE path > {} AND path < {} ORDER BY path LIMIT {}",
                format!("{prefix}{after}"),
                format!("{prefix}{before}"),
                limit as u64
            )
        };

        let keys = self.select_keys("listing registers", kind, query).await?;
        Ok(keys.into_iter().map(Vec::from).collect())
    }
}

#[async_trait]
impl Reader for PostgresReader {
    async fn queues(&self, kind: KeyKind, prefix: &str) -> Result<Vec<KeyPath>, BackendError> {
        let names = self.queue_names(kind, prefix).await?;
        let paths = names.into_iter().filter_map(|name| KeyPath::from_listing(&self.namespace, kind, &name));
        Ok(collect_yielding(paths).await)
    }

    async fn entries(&self, queue: &KeyPath) -> Result<Vec<Entry>, BackendError> {
        self.select_entries("listing entries", sql!("AND queue = {} ORDER BY entry_order", queue)).await
    }

    async fn read(&self, register: &KeyPath) -> Result<Option<VersionedValue>, BackendError> {
        let statement =
            sql!("SELECT version, encode(value, 'hex') FROM leasehold.registers WHERE path = {}", register);
        self.select_register(statement).await
    }

    async fn read_batch(&self, reads: &[BatchRead]) -> Result<Vec<Option<BatchAnswer>>, BackendError> {
        read_batch::read(&self.requests, reads, |_| None).await
    }

    async fn register_matches(&self, register: &KeyPath, seen: &Fingerprint) -> Result<bool, BackendError> {
        let statement = sql!(
            "SELECT version, encode(substr(value, 1, {}), 'hex') FROM leasehold.registers WHERE path = {}",
            seen.prefix.len() as u64,
            register
        );
        let start = self.select_register(statement).await?;
        Ok(seen.matches(start.as_ref()))
    }

    async fn registers(
        &self,
        kind: KeyKind,
        prefix: &str,
        after: &str,
        count: usize,
    ) -> Result<Vec<KeyPath>, BackendError> {
        let read_keys = |page| self.register_keys(kind, page);
        scan_registers(&self.namespace, kind, prefix, after, count, read_keys).await
    }

    async fn follow_registers(
        &self,
        session: &dyn Session,
        followed: Followed<'_>,
        report: ReportRegisters<'_>,
    ) -> Result<(), BackendError> {
        poll_changed_registers(self, session, followed, report).await
    }
}
