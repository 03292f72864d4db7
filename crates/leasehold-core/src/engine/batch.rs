//! Sizes batched reads, and completes them with separate requests for whatever the backend left
//! unanswered.
//!
//! Only reads are sent, so dropping the future or the stream has no effect.

use std::iter;
use std::time::Duration;

use futures_util::stream::{self, BoxStream, StreamExt};

use crate::contract::backend_error::{BackendError, BackendErrorKind};
use crate::contract::batch::{BatchAnswer, BatchRead, MAX_BATCH_READS, Recency};
use crate::contract::session::Session;

/// How many separate requests are in flight at once.
const CONCURRENT_READS: usize = 32;

/// The size of a batch while we don't know how large the values are.
pub(crate) const FIRST_SIZE: usize = 16;

/// A moderate size for a reply. A much larger one could time out, or delay the session's renewals.
pub(crate) const REPLY_BYTES: usize = 4 << 20;

/// Returns the number of reads per batch at which a reply like this one has a moderate size.
pub(crate) fn size_after(outcomes: &[Result<BatchAnswer, BackendError>]) -> usize {
    let answers = outcomes.iter().flatten();
    let total_bytes: usize = answers.clone().map(BatchAnswer::value_bytes).sum();
    let Some(bytes_per_read) = total_bytes.checked_div(answers.count()) else { return FIRST_SIZE };
    (REPLY_BYTES / bytes_per_read.max(1)).clamp(1, MAX_BATCH_READS)
}

/// Returns the size of a batch that should take `time`, given that one of `size` took `elapsed`.
pub(crate) fn size_within(time: Duration, size: usize, elapsed: Duration) -> usize {
    (size as f64 * time.div_duration_f64(elapsed)) as usize
}

/// Returns the outcome of each read, in order.
///
/// # Errors
/// Only returns errors that are worth [retrying](is_retryable). If the service rejects the batch,
/// the reads are sent separately, since just one of them may be at fault.
pub(crate) async fn read<'a>(
    session: &'a dyn Session,
    reads: &'a [BatchRead],
    recency: Recency,
) -> Result<BoxStream<'a, Result<BatchAnswer, BackendError>>, BackendError> {
    let answers = match session.read_batch(reads, recency).await {
        Ok(answers) => answers,
        Err(error) if is_retryable(&error) => return Err(error),
        Err(_) => Vec::new(),
    };
    let answers = answers.into_iter().chain(iter::repeat(None));

    // Collected first: the compiler cannot prove that a stream over closures is `Send`.
    let outcomes: Vec<_> = iter::zip(reads, answers)
        .map(|(read, answer)| async move {
            match answer {
                Some(answer) => Ok(answer),
                None => read_separately(session, read, recency).await,
            }
        })
        .collect();
    Ok(stream::iter(outcomes).buffered(CONCURRENT_READS).boxed())
}

/// Returns `true` if the same request may succeed later, possibly in a new session.
pub(crate) fn is_retryable(error: &BackendError) -> bool {
    error.is_transient() || error.kind() == BackendErrorKind::SessionLost
}

async fn read_separately(
    session: &dyn Session,
    read: &BatchRead,
    recency: Recency,
) -> Result<BatchAnswer, BackendError> {
    let answer = match read {
        BatchRead::Entries(path) => BatchAnswer::Entries(session.queue(path).entries().await?),
        BatchRead::Entry(path, attempt) => {
            let entry = session.queue(path).entry(*attempt).await?;
            BatchAnswer::Entries(Vec::from_iter(entry))
        }
        BatchRead::Register(path) => match recency {
            Recency::Current => BatchAnswer::Register(session.read(path).await?),
            Recency::Unconfirmed => BatchAnswer::Register(session.read_unconfirmed(path).await?),
        },
    };
    Ok(answer)
}

#[cfg(test)]
#[test]
fn a_batch_only_grows_if_its_reply_would_arrive_in_time() {
    let size_after = |millis| size_within(Duration::from_secs(1), 16, Duration::from_millis(millis));

    assert_eq!(size_after(0), usize::MAX);
    assert_eq!(size_after(125), 128);
    assert_eq!(size_after(500), 32);
    assert_eq!(size_after(4_000), 4);
}
