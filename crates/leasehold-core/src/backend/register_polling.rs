//! Reads and polls many registers, using a session's other methods.
//!
//! Only reads are sent, so dropping any of these futures has no effect.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt};
use tokio::time::sleep;

use crate::contract::backend_error::{BackendError, BackendErrorKind};
use crate::contract::batch::{BatchAnswer, BatchRead, MAX_BATCH_READS, Recency};
use crate::contract::key_path::KeyPath;
use crate::contract::register_feed::{
    Followed, RegisterRead, RegisterReport, ReportRegisters, check_interval, time_to_read,
};
use crate::contract::session::Session;
use crate::engine::batch;
use crate::engine::page_sizer::PageSizer;
use crate::util::yielding::{collect_yielding, sort_yielding};

/// The pause between two polls, for each full batch of registers.
const PAUSE_PER_BATCH: Duration = Duration::from_millis(500);

/// Implements [`Session::follow_registers`] by reading all the registers again and again.
///
/// The pause between two polls is 0.5 s for every 128 registers, up to half the TTL, but at least a
/// second for each megabyte of values.
///
/// # Errors
/// Returns the error of the first poll that fails.
///
/// # Cancel safety
/// Dropping the future has no effect.
pub async fn poll_registers(
    session: &dyn Session,
    followed: Followed<'_>,
    report: ReportRegisters<'_>,
) -> Result<(), BackendError> {
    let mut sizer = sizer_for(session);
    loop {
        session.liveness().check_alive("watching registers")?;

        // The reads are current, because they follow a listing.
        let paths = session.registers(followed.kind, followed.prefix, "", usize::MAX).await?;
        let registers = read_in_batches(session, paths, &mut sizer).await?;
        let pause = pause_after(registers.len(), &registers, session.ttl());

        report(RegisterReport::All(registers));
        sleep(pause).await;
    }
}

fn value_sizes(registers: &[RegisterRead]) -> impl Iterator<Item = usize> {
    let contents = registers.iter().filter_map(|(_, read)| read.as_ref().ok()?.as_ref());
    contents.map(|content| content.value.len())
}

/// Returns the pause after a poll of `count` registers.
pub(super) fn pause_after(count: usize, downloaded: &[RegisterRead], ttl: Duration) -> Duration {
    let batches = u32::try_from(count / MAX_BATCH_READS + 1).unwrap_or(u32::MAX);
    let pause = (PAUSE_PER_BATCH * batches).min(check_interval(ttl, 0));
    pause.max(time_to_read(value_sizes(downloaded).sum()))
}

/// Reads registers for a [`RegisterReport`]. The answers are [`Recency::Unconfirmed`], and sorted
/// by path.
///
/// # Errors
/// Returns any error except one that only concerns a single register.
///
/// # Cancel safety
/// Dropping the future has no effect.
pub async fn read_registers(
    session: &dyn Session,
    registers: impl IntoIterator<Item = KeyPath>,
) -> Result<Vec<RegisterRead>, BackendError> {
    read_in_batches(session, Vec::from_iter(registers), &mut sizer_for(session)).await
}

fn sizer_for(session: &dyn Session) -> PageSizer {
    PageSizer::new(1, MAX_BATCH_READS, session.request_timeout())
}

async fn read_in_batches(
    session: &dyn Session,
    paths: Vec<KeyPath>,
    sizer: &mut PageSizer,
) -> Result<Vec<RegisterRead>, BackendError> {
    // Large values often have similar names, and a batch that is full of them would hold up the
    // session's renewals. In a scattered order, each batch is a fair sample of the next.
    let hasher = BuildHasherDefault::<DefaultHasher>::new();
    let scattered = sort_yielding(paths.into_iter().map(|path| (hasher.hash_one(&path), path))).await;
    let paths: Vec<_> = collect_yielding(scattered.into_iter().map(|(_, path)| path)).await;

    let mut found = BTreeMap::new();
    while let Some(next) = paths[found.len()..].chunks(sizer.start_page()).next() {
        match read_batch(session, next).await {
            Ok(registers) => {
                sizer.record_page(registers.len(), value_sizes(&registers).sum());
                found.extend(registers);
            }
            Err(error) => sizer.record_failure(error)?,
        }
    }
    Ok(collect_yielding(found).await)
}

async fn read_batch(session: &dyn Session, paths: &[KeyPath]) -> Result<Vec<RegisterRead>, BackendError> {
    let reads: Vec<_> = paths.iter().cloned().map(BatchRead::Register).collect();
    let outcomes = batch::read(session, &reads, Recency::Unconfirmed).await?;

    let contents = outcomes.map(|outcome| match outcome {
        Err(error) if !concerns_one_register(&error) => Err(error),
        outcome => Ok(outcome.map(BatchAnswer::into_register)),
    });
    let contents: Vec<_> = contents.try_collect().await?;
    Ok(paths.iter().cloned().zip(contents).collect())
}

fn concerns_one_register(error: &BackendError) -> bool {
    matches!(error.kind(), BackendErrorKind::PermissionDenied | BackendErrorKind::Corrupt)
}
