//! Reading many queues or registers, for the calls that list them.
//!
//! # Implementation
//!
//! 1. The batches are sent one after another, and each is retried on its own. If a read that was
//!    sent separately needs a retry, it starts the next batch. Otherwise, occasional failures would
//!    keep a large batch from ever succeeding.
//! 2. A [`PageSizer`] sizes the batches. One that times out may have been too large, so the next
//!    has a single read. If that times out too, the service is unavailable.
//! 3. Dropping the future cancels the batch in flight.

use std::sync::Arc;

use futures_util::StreamExt;

use crate::client::key_handle::KeyHandle;
use crate::contract::backend_error::BackendError;
use crate::contract::batch::{BatchAnswer, BatchRead, MAX_BATCH_READS, Recency};
use crate::contract::key_path::KeyPath;
use crate::contract::queue::Entry;
use crate::contract::session::VersionedValue;
use crate::engine::page_sizer::PageSizer;
use crate::engine::{LiveSession, batch};
use crate::error::Error;

impl KeyHandle {
    /// Reads the entries of each queue. A queue that the service refuses to return has its own
    /// error.
    ///
    /// # Errors
    /// The same errors as [`KeyHandle::read_with_retry`].
    pub(crate) async fn read_queues(
        &self,
        operation: &'static str,
        queues: &[KeyPath],
    ) -> Result<Vec<Result<Vec<Entry>, Error>>, Error> {
        let reads: Vec<_> = queues.iter().cloned().map(BatchRead::Entries).collect();
        let outcomes = self.read_in_batches(operation, &reads).await?;

        let with_context = |(path, outcome): (&KeyPath, Result<BatchAnswer, _>)| {
            outcome.map(BatchAnswer::into_entries).map_err(|error| self.error_at(path, operation, error))
        };
        Ok(queues.iter().zip(outcomes).map(with_context).collect())
    }

    /// Reads the current value of each register. A register that the service refuses to return has
    /// its own error.
    ///
    /// # Errors
    /// The same errors as [`KeyHandle::read_with_retry`].
    pub(crate) async fn read_registers(
        &self,
        operation: &'static str,
        registers: &[KeyPath],
    ) -> Result<Vec<Result<Option<VersionedValue>, Error>>, Error> {
        let reads: Vec<_> = registers.iter().cloned().map(BatchRead::Register).collect();
        let outcomes = self.read_in_batches(operation, &reads).await?;

        let with_context = |(path, outcome): (&KeyPath, Result<BatchAnswer, _>)| {
            outcome.map(BatchAnswer::into_register).map_err(|error| self.error_at(path, operation, error))
        };
        Ok(registers.iter().zip(outcomes).map(with_context).collect())
    }

    async fn read_in_batches(
        &self,
        operation: &'static str,
        mut unread: &[BatchRead],
    ) -> Result<Vec<Result<BatchAnswer, BackendError>>, Error> {
        let mut all = Vec::with_capacity(unread.len());
        let request_timeout = self.coordinator().engine().request_timeout;
        let mut sizer = PageSizer::new(batch::FIRST_SIZE, MAX_BATCH_READS, request_timeout);

        while !unread.is_empty() {
            let size = sizer.start_page().min(unread.len());
            let reads = Arc::<[BatchRead]>::from(&unread[..size]);
            let outcomes = match self.read_with_retry(operation, move |live| read(live, reads.clone())).await
            {
                Err(error) if error.is_retryable() && size > 1 => {
                    sizer.shrink();
                    continue;
                }
                outcomes => outcomes?,
            };

            sizer.record_page(outcomes.len(), outcomes.iter().flatten().map(BatchAnswer::value_bytes).sum());
            unread = &unread[outcomes.len()..];
            all.extend(outcomes);
        }
        Ok(all)
    }

    fn error_at(&self, path: &KeyPath, operation: &'static str, error: BackendError) -> Error {
        self.add_context(Error::from_backend(operation, Arc::new(error))).with_name(path.name())
    }
}

/// Reads a batch up to the first read that needs a retry, and fails if there is nothing before it.
async fn read(
    live: Arc<LiveSession>,
    reads: Arc<[BatchRead]>,
) -> Result<Vec<Result<BatchAnswer, BackendError>>, BackendError> {
    let mut pending = batch::read(&*live.session, &reads, Recency::Current).await?;

    let mut outcomes = Vec::with_capacity(reads.len());
    while let Some(outcome) = pending.next().await {
        match outcome {
            Err(error) if batch::is_retryable(&error) && outcomes.is_empty() => return Err(error),
            Err(error) if batch::is_retryable(&error) => break,
            outcome => outcomes.push(outcome),
        }
    }
    Ok(outcomes)
}
