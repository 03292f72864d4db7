//! Finds the changed values in an [observed](super::observer) queue that has no persistent watch.
//!
//! # Implementation
//!
//! 1. A *round* reads the entries in batches and compares their versions. It needs neither a
//!    listing nor a transaction, and sends nothing if there are no entries to compare.
//! 2. A round only causes wake-ups, so a stale answer does no more than delay them to the next one.
//!    The same goes for a transient error. After any other error, the entries count as changed, so
//!    that each waiter gets the error from its own read.
//! 3. Every member of a partition watches all the others, so the servers' load grows with the
//!    square of the group's size. To limit it, each round adds to a [backlog](PollBacklog) that the
//!    session's queues share, and the queue's next round waits until that has been worked off. The
//!    interval is at least [`MIN_INTERVAL`], but never more than half a TTL.
//! 4. Only a finished round moves the time of the next one, so changes to the queue's membership
//!    can't postpone it, and a dropped round is simply repeated.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::backend::sync::Mutex;
use leasehold_core::backend::{BackendError, check_interval};
use tokio::time::{Instant, sleep_until};

use super::reader::QueueReader;
use crate::connection::Connection;
use crate::layout::NodeName;
use crate::layout::listing::as_unsigned;

const MIN_INTERVAL: Duration = Duration::from_secs(2);

/// How much each entry adds to the backlog.
const TIME_PER_ENTRY: Duration = Duration::from_millis(100);

/// How much each byte of a value adds to the backlog, which allows a megabyte per second.
const TIME_PER_BYTE: Duration = Duration::from_micros(1);

/// The polling state of one queue.
pub(super) struct ValuePoll {
    backlog: Arc<PollBacklog>,
    due: Mutex<Instant>,
}

impl ValuePoll {
    pub(super) fn new(backlog: Arc<PollBacklog>) -> Self {
        Self { backlog, due: Mutex::new(Instant::now() + MIN_INTERVAL) }
    }

    pub(super) async fn wait_due(&self) {
        let due = *self.due.lock();
        sleep_until(due).await;
    }

    /// Runs a round, and returns the nodes that may no longer have the given version.
    pub(super) async fn find_changed(
        &self,
        connection: &Connection,
        reader: &QueueReader,
        versions: &[(NodeName, u64)],
    ) -> Vec<NodeName> {
        let (changed, interval) = match self.compare(connection, reader, versions).await {
            Ok(Round { changed, interval }) => (changed, interval),
            Err(error) if error.is_transient() => (Vec::new(), MIN_INTERVAL),
            Err(_) => (versions.iter().map(|(name, _)| *name).collect(), MIN_INTERVAL),
        };

        *self.due.lock() = Instant::now() + interval;
        changed
    }

    async fn compare(
        &self,
        connection: &Connection,
        reader: &QueueReader,
        versions: &[(NodeName, u64)],
    ) -> Result<Round, BackendError> {
        let request = connection.request("polling values")?;
        let paths: Vec<_> = versions.iter().map(|(name, _)| reader.path_of(name)).collect();
        let nodes = request.run(request.read_values(&paths)).await?;

        let mut changed = Vec::new();
        let mut bytes = 0;
        for (&(name, version), node) in versions.iter().zip(&nodes) {
            let is_unchanged = node.as_ref().is_ok_and(|(_, stat)| as_unsigned(stat.mzxid) == version);
            if !is_unchanged {
                changed.push(name);
            }
            bytes += node.as_ref().map_or(0, |(value, _)| value.len());
        }

        let interval = self.backlog.add(versions.len(), bytes, request.client().session_timeout());
        Ok(Round { changed, interval })
    }
}

struct Round {
    changed: Vec<NodeName>,
    /// The time until the next round.
    interval: Duration,
}

/// The time at which a session will have worked off its recent rounds.
pub(super) struct PollBacklog(Mutex<Instant>);

impl PollBacklog {
    pub(super) fn new() -> Self {
        Self(Mutex::new(Instant::now()))
    }

    /// Records a round, and returns how long its queue must wait for the next one.
    fn add(&self, entries: usize, bytes: usize, ttl: Duration) -> Duration {
        let times = |time: Duration, count: usize| time * u32::try_from(count).unwrap_or(u32::MAX);
        let cost = times(TIME_PER_ENTRY, entries) + times(TIME_PER_BYTE, bytes);
        let max_interval = check_interval(ttl, 0);

        let now = Instant::now();
        let mut cleared_at = self.0.lock();
        let backlog = (cleared_at.saturating_duration_since(now) + cost).min(max_interval);
        *cleared_at = now + backlog;

        backlog.max(MIN_INTERVAL).min(max_interval)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL: Duration = Duration::from_secs(30);

    #[test]
    fn the_interval_grows_with_the_group_up_to_half_a_ttl() {
        let interval = |entries, bytes, ttl| PollBacklog::new().add(entries, bytes, ttl);

        assert_eq!(interval(8, 1_000, TTL), MIN_INTERVAL);
        assert_eq!(interval(50, 0, TTL), Duration::from_secs(5));
        assert_eq!(interval(10, 3_000_000, TTL), Duration::from_secs(4));
        assert_eq!(interval(1_000, 0, TTL), TTL / 2);
        assert_eq!(interval(1, 0, Duration::from_secs(2)), Duration::from_secs(1));
    }

    #[tokio::test(start_paused = true)]
    async fn many_small_queues_are_polled_like_a_large_one() {
        let backlog = PollBacklog::new();

        let intervals: Vec<_> = (0..1_000).map(|_| backlog.add(1, 0, TTL)).collect();
        tokio::time::advance(TTL / 2).await;

        assert_eq!(intervals[49], Duration::from_secs(5));
        assert_eq!(intervals[999], TTL / 2);
        assert_eq!(backlog.add(1, 0, TTL), MIN_INTERVAL);
    }
}
