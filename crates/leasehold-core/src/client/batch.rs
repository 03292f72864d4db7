//! Reading many queues or registers, for the calls that list them.
//!
//! # Implementation
//!
//! 1. The batches are sent one after another, and each is retried on its own. If a read that was
//!    sent separately needs a retry, it starts the next batch. Otherwise, occasional failures would
//!    keep a large batch from ever succeeding.
//! 2. The size of a value isn't known until it has been read. The first batch is therefore small,
//!    and each later one is limited by the [size](batch::size_after) of the previous reply and by
//!    the [time](batch::size_within) that it took.
//! 3. A batch that times out may have been too large, so the next has a single read, and from
//!    then on the batches at most double. If the single read times out too, the service is
//!    unavailable.
//! 4. Dropping the future cancels the batch in flight.

use std::sync::Arc;

use futures_util::StreamExt;
use tokio::time::Instant;

use crate::client::key_handle::KeyHandle;
use crate::contract::backend_error::BackendError;
use crate::contract::batch::{BatchAnswer, BatchRead, Recency};
use crate::contract::key_path::KeyPath;
use crate::contract::queue::Entry;
use crate::contract::session::VersionedValue;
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
        let mut batch_size = batch::FIRST_SIZE;
        // A batch's time may have been latency, which a very small batch wouldn't save.
        let mut min_size = batch::FIRST_SIZE;
        let mut max_growth = usize::MAX;
        let request_timeout = self.coordinator().engine().request_timeout;

        while !unread.is_empty() {
            let size = batch_size.min(unread.len());
            let reads = Arc::<[BatchRead]>::from(&unread[..size]);
            let started = Instant::now();
            let outcomes = match self.read_with_retry(operation, move |live| read(live, reads.clone())).await
            {
                Err(error) if error.is_retryable() && size > 1 => {
                    batch_size = 1;
                    min_size = min_size.min(size / 2);
                    max_growth = 2;
                    continue;
                }
                outcomes => outcomes?,
            };

            let within_timeout = batch::size_within(request_timeout / 4, outcomes.len(), started.elapsed());
            let max_size = within_timeout.max(min_size).min(size.saturating_mul(max_growth));
            batch_size = batch::size_after(&outcomes).min(max_size);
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
