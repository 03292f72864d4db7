//! Records the batched reads that the engine sends to a backend.

use std::sync::Arc;

use async_trait::async_trait;
use leasehold_core::backend::sync::Mutex;
use leasehold_core::backend::{BackendError, BatchAnswer, BatchRead, Recency, Session};

use crate::hooks::BackendHooks;

/// The batches that have succeeded, oldest first.
#[derive(Clone, Default)]
pub(super) struct BatchLog(Arc<Mutex<Vec<Batch>>>);

#[derive(Debug, Clone, Copy)]
pub(super) struct Batch {
    pub(super) reads: usize,
    /// The number of reads that didn't need a request of their own.
    pub(super) answered: usize,
}

impl BatchLog {
    pub(super) fn batches(&self) -> Vec<Batch> {
        self.0.lock().clone()
    }
}

#[async_trait]
impl BackendHooks for BatchLog {
    async fn read_batch(
        &self,
        session: &dyn Session,
        reads: &[BatchRead],
        recency: Recency,
    ) -> Result<Vec<Option<BatchAnswer>>, BackendError> {
        let answers = session.read_batch(reads, recency).await?;
        let batch = Batch { reads: reads.len(), answered: answers.iter().flatten().count() };
        self.0.lock().push(batch);
        Ok(answers)
    }
}
