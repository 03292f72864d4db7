//! A read-only connection. Each request opens the file for a [single read](snapshot).

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use leasehold_core::backend::read_only::Reader;
use leasehold_core::backend::{
    BackendError, BackendErrorKind, Backoff, BatchAnswer, BatchRead, Entry, Fingerprint, Idempotency,
    KeyKind, KeyPath, SessionOptions, VersionedValue, async_trait, collect_yielding, scan_registers,
};
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::database::{Work, snapshot};
use crate::error::Failure;
use crate::queries::{self, DeadEntries};

pub(crate) struct SqliteReader {
    path: Arc<Path>,
    options: SessionOptions,
    /// Limits the reader to a single thread.
    turn: Arc<Mutex<()>>,
}

impl SqliteReader {
    pub(crate) fn new(path: &Path, options: &SessionOptions) -> Self {
        Self { path: path.into(), options: options.clone(), turn: Arc::default() }
    }

    async fn select<T: Default + Send + 'static>(
        &self,
        what: &str,
        work: impl Work<T>,
    ) -> Result<T, BackendError> {
        let path = self.path.clone();
        let request_timeout = self.options.request_timeout;
        let begun = Instant::now();

        let request = async {
            let turn = self.turn.clone().lock_owned().await;
            let read = spawn_blocking(move || {
                let _turn = turn;
                let mut backoff = Backoff::new(Duration::from_millis(1), Duration::from_millis(50));
                loop {
                    match snapshot::read(&path, &work) {
                        Err(Failure::Busy) if begun.elapsed() < request_timeout => {
                            std::thread::sleep(backoff.next_delay())
                        }
                        result => return result,
                    }
                }
            });
            read.await.unwrap_or(Err(Failure::SessionEnded))
        };

        let result = timeout(request_timeout, request).await.unwrap_or(Err(Failure::Busy));
        result.map_err(|failure| {
            let error = failure.describe(what, &self.path, Idempotency::ReadOnly);
            error.with_remedy(BackendErrorKind::PermissionDenied, "this user must be able to read the file")
        })
    }
}

#[async_trait]
impl Reader for SqliteReader {
    async fn queues(&self, kind: KeyKind, prefix: &str) -> Result<Vec<KeyPath>, BackendError> {
        let namespace = &self.options.namespace;
        let names = self.select("listing queues", queries::queue_names(namespace, kind, prefix)).await?;
        let paths = names.into_iter().filter_map(|name| KeyPath::from_listing(namespace, kind, &name));
        Ok(collect_yielding(paths).await)
    }

    async fn entries(&self, queue: &KeyPath) -> Result<Vec<Entry>, BackendError> {
        self.select("listing entries", queries::entries(queue.clone(), DeadEntries::Hide)).await
    }

    async fn read(&self, register: &KeyPath) -> Result<Option<VersionedValue>, BackendError> {
        self.select("reading a register", queries::register(register.clone())).await
    }

    async fn read_batch(&self, reads: &[BatchRead]) -> Result<Vec<Option<BatchAnswer>>, BackendError> {
        self.select("reading a batch", queries::batch(reads.to_vec(), DeadEntries::Hide)).await
    }

    async fn register_matches(&self, register: &KeyPath, seen: &Fingerprint) -> Result<bool, BackendError> {
        let start =
            self.select("reading a register", queries::register_start(register.clone(), seen)).await?;
        Ok(seen.matches(start.as_ref()))
    }

    async fn registers(
        &self,
        kind: KeyKind,
        prefix: &str,
        after: &str,
        count: usize,
    ) -> Result<Vec<KeyPath>, BackendError> {
        let namespace = &self.options.namespace;
        let read_keys =
            |page| self.select("listing registers", queries::register_keys(namespace, kind, page));
        scan_registers(namespace, kind, prefix, after, count, read_keys).await
    }
}
