//! Reads and polls many registers, using a session's other methods.
//!
//! Only reads are sent, so dropping any of these futures has no effect.

use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt};
use tokio::time::sleep;

use crate::contract::backend_error::{BackendError, BackendErrorKind};
use crate::contract::batch::{BatchAnswer, BatchRead, MAX_BATCH_READS, Recency};
use crate::contract::key_path::{KeyKind, KeyPath};
use crate::contract::register_feed::{
    RegisterRead, RegisterReport, ReportRegisters, check_interval, time_to_read,
};
use crate::contract::session::Session;
use crate::engine::batch;

/// The pause between two polls, for each full batch of registers.
const PAUSE_PER_BATCH: Duration = Duration::from_millis(500);

/// Implements [`Session::follow_registers`] by reading all the registers again and again.
///
/// The pause between two polls is 0.5 s for every 128 registers, up to the
/// [`check_interval`].
///
/// # Errors
/// Returns the error of the first poll that fails.
///
/// # Cancel safety
/// Dropping the future has no effect.
pub async fn poll_registers(
    session: &dyn Session,
    kind: KeyKind,
    prefix: &str,
    report: ReportRegisters<'_>,
) -> Result<(), BackendError> {
    let mut batch_size = batch::FIRST_SIZE;
    loop {
        session.liveness().check_alive("watching registers")?;

        // The reads are current, because they follow a listing.
        let paths = session.registers(kind, prefix, "", usize::MAX).await?;
        let registers = read_in_batches(session, &paths, batch_size).await?;

        batch_size = batch::size_for(value_sizes(&registers).max().unwrap_or(0));
        let pause = pause_after(&registers, session.ttl());

        report(RegisterReport::All(registers));
        sleep(pause).await;
    }
}

fn value_sizes(registers: &[RegisterRead]) -> impl Iterator<Item = usize> {
    let contents = registers.iter().filter_map(|(_, read)| read.as_ref().ok()?.as_ref());
    contents.map(|content| content.value.len())
}

fn pause_after(registers: &[RegisterRead], ttl: Duration) -> Duration {
    let batches = u32::try_from(registers.len() / MAX_BATCH_READS + 1).unwrap_or(u32::MAX);
    let pause = (PAUSE_PER_BATCH * batches).min(check_interval(ttl, 0));
    pause.max(time_to_read(value_sizes(registers).sum()))
}

/// Reads registers for a [`RegisterReport`]. The answers are [`Recency::Unconfirmed`].
///
/// The batches stay small, because the size of one value says nothing about the next, and a huge
/// reply would hold up the session's renewals.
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
    let paths = Vec::from_iter(registers);
    read_in_batches(session, &paths, batch::FIRST_SIZE).await
}

async fn read_in_batches(
    session: &dyn Session,
    paths: &[KeyPath],
    mut batch_size: usize,
) -> Result<Vec<RegisterRead>, BackendError> {
    let mut found = Vec::with_capacity(paths.len());
    while let Some(next) = paths[found.len()..].chunks(batch_size).next() {
        match read_batch(session, next).await {
            Ok(registers) => found.extend(registers),
            // The reply may be too large to arrive in time, in which case every retry would fail.
            Err(error) if error.is_transient() && next.len() > 1 => batch_size = next.len().div_ceil(4),
            Err(error) => return Err(error),
        }
    }
    Ok(found)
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
