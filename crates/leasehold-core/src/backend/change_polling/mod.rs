//! Polls a prefix, and only downloads the values that have changed.
//!
//! # Implementation
//!
//! 1. A poll refreshes the [`StampIndex`], and then reads the registers whose stamps differ. One
//!    request follows another, so no register goes back in time.
//! 2. A value only stands for its stamp if it has the same version. Any other register is
//!    *unsettled*, and the next poll reads it again. That includes an unreadable one, since a
//!    permission can change without a write.
//! 3. The generation is read before the first download, and after each later listing. If the stamps
//!    may have been reused in between, we return, and the engine starts over.
//! 4. An edit by hand can keep the stamp, so we also return after [`REREAD_INTERVAL`].
//! 5. Only reads are sent, so dropping the future has no effect.

mod index;

use std::time::Duration;

use tokio::task::coop::consume_budget;
use tokio::time::{Instant, sleep};

use self::index::StampIndex;
use super::register_polling::{pause_after, poll_registers, read_registers};
use crate::contract::backend_error::BackendError;
use crate::contract::key_path::KeyPath;
use crate::contract::register_feed::{Followed, RegisterRead, RegisterReport, ReportRegisters};
use crate::contract::register_stamps::StampSource;
use crate::contract::session::Session;

const REREAD_INTERVAL: Duration = Duration::from_mins(10);

/// Implements [`Session::follow_registers`] by polling the registers' stamps.
///
/// This polls as often as [`poll_registers`]. While nothing changes, a poll takes one request per
/// 1,000 registers. All values are downloaded again every ten minutes.
///
/// # Errors
/// Returns the error of the first poll that fails.
///
/// # Cancel safety
/// Dropping the future has no effect.
pub async fn poll_changed_registers(
    source: &dyn StampSource,
    session: &dyn Session,
    followed: Followed<'_>,
    report: ReportRegisters<'_>,
) -> Result<(), BackendError> {
    if !followed.wants_changes {
        return poll_registers(session, followed, report).await;
    }

    session.liveness().check_alive("watching registers")?;
    let mut index = StampIndex::new(source, followed, session.request_timeout());
    let mut dirty = index.refresh().await?;

    let generation = source.generation();
    let reread_at = Instant::now() + REREAD_INTERVAL;
    let mut is_first = true;
    loop {
        let reads = read_registers(session, dirty).await?;
        let unsettled = unsettled(&index, &reads).await;
        // The first download won't be repeated, so its size doesn't lengthen the pause.
        let pause = pause_after(index.len(), if is_first { &[] } else { &reads }, session.ttl());
        report(if is_first { RegisterReport::All(reads) } else { RegisterReport::Partial(reads) });
        is_first = false;

        sleep(pause).await;
        session.liveness().check_alive("watching registers")?;
        dirty = index.refresh().await?;
        if source.generation() != generation || Instant::now() >= reread_at {
            return Ok(());
        }
        dirty.extend(unsettled);
    }
}

/// Returns the registers that weren't read with the version that they were listed with.
async fn unsettled(index: &StampIndex<'_>, reads: &[RegisterRead]) -> Vec<KeyPath> {
    let mut unsettled = Vec::new();
    for (register, read) in reads {
        let version = read.as_ref().map(|content| content.as_ref().map_or(0, |content| content.version));
        if version.ok() != Some(index.version_of(register)) {
            unsettled.push(register.clone());
        }
        consume_budget().await;
    }
    unsettled
}
