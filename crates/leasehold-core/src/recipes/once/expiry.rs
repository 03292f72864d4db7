//! The removal of expired records.
//!
//! # Implementation
//!
//! 1. **Sampling.** After its release, a runner reads the [`SAMPLE_SIZE`] records that follow its
//!    own record in the namespace, and deletes the expired records. The paths start with a hash, so
//!    this is a random sample of all jobs. Concurrent runners share no state and take different
//!    samples.
//! 2. **Bound.** A completion adds a record. If a share `s` of the records has expired, the
//!    completion removes `s` × [`SAMPLE_SIZE`] records on average. So `s` settles at an eighth.
//! 3. **Deletion** requires the version that was read. So a new record of the same occurrence is
//!    never deleted, even by a late request.
//! 4. **Clocks.** A runner with a clock far ahead would take every record for expired. So a
//!    register has the [`RecentTimes`] of completions, and a runner trusts its clock only up to
//!    [`TOLERANCE`] after the earliest time. The register is written at most once per completion,
//!    and a conflict is ignored.
//! 5. Everything runs in the caller's future, for at most a request timeout. After a drop or an
//!    error, the expired records stay for a later sample.

use std::time::{Duration, SystemTime};

use futures_util::future::{join_all, try_join};

use super::Once;
use super::record::{Record, decode_time, encode_time};
use crate::contract::backend::RegisterWrite;
use crate::contract::key_path::{KeyPath, Kind};
use crate::error::{Error, ErrorKind};

/// The number of records examined per completion.
const SAMPLE_SIZE: usize = 8;

/// The largest jump of the wall clock without a need for confirmation.
const TOLERANCE: Duration = Duration::from_secs(3600);

/// The number of consecutive completions needed to confirm a larger jump.
const CONFIRMATIONS: usize = 10;

impl Once {
    /// Deletes the expired records in a sample of the namespace.
    pub(super) async fn remove_expired(&self, operation: &'static str) -> Result<(), Error> {
        let removal = async {
            let (sample, now) = try_join(self.sample(operation), self.trusted_time(operation)).await?;
            let removals = sample.iter().map(|path| self.remove_if_expired(operation, path, now));
            join_all(removals).await.into_iter().collect::<Result<(), Error>>()
        };
        let engine = self.resource.coordinator().engine();
        tokio::select! {
            biased;
            () = engine.draining.cancelled() => Ok(()),
            removed = removal => removed,
            () = self.resource.sleep(engine.request_timeout) => {
                Err(self.resource.error(ErrorKind::Unavailable, operation, "the service did not answer in time"))
            }
        }
    }

    async fn sample(&self, operation: &'static str) -> Result<Vec<KeyPath>, Error> {
        let own = self.record_path(operation)?;
        let list = |after, count| self.resource.list_registers_after(operation, Kind::Once, after, count);
        let mut sample = list(own.last_segment(), SAMPLE_SIZE).await?;
        if sample.len() < SAMPLE_SIZE {
            let first = list("", SAMPLE_SIZE - sample.len()).await?;
            sample.extend(first.into_iter().filter(|path| *path < own));
        }
        sample.truncate(SAMPLE_SIZE);
        Ok(sample)
    }

    /// Adds the local time to the recent times, and returns the time to compare expiries with.
    async fn trusted_time(&self, operation: &'static str) -> Result<SystemTime, Error> {
        let coordinator = self.resource.coordinator();
        let path = KeyPath::recent_times(coordinator.namespace());
        let stored = self.resource.read_register(operation, &path).await?;
        let now = coordinator.engine().options.clock.wall_time();
        let recent = stored.as_ref().map(|stored| RecentTimes::decode(&stored.value)).unwrap_or_default();
        if let Some(next) = recent.after_completion(now) {
            let if_version = Some(stored.map_or(0, |stored| stored.version));
            let write = RegisterWrite { value: next.encode().into(), if_version, if_held: None };
            self.resource.write_register(operation, &path, write).await?;
        }
        Ok(recent.trusted(now))
    }

    async fn remove_if_expired(
        &self,
        operation: &'static str,
        path: &KeyPath,
        now: SystemTime,
    ) -> Result<(), Error> {
        let Some(stored) = self.resource.read_register(operation, path).await? else { return Ok(()) };
        let expires_at = Record::decode(&stored.value).and_then(|record| record.expires_at);
        if expires_at.is_some_and(|expires_at| expires_at < now) {
            self.resource.delete_register(operation, path, stored.version).await?;
        }
        Ok(())
    }
}

/// The wall-clock times of recent completions in a namespace, in the order of their writes.
///
/// While the clocks agree, there is a single time, renewed every half hour. After a jump ahead, the
/// new times push the earlier time out.
#[derive(Debug, Default, PartialEq, Eq)]
struct RecentTimes(Vec<SystemTime>);

impl RecentTimes {
    /// Skips damaged parts, which the next write then repairs.
    fn decode(value: &[u8]) -> Self {
        Self(String::from_utf8_lossy(value).split(' ').filter_map(decode_time).collect())
    }

    fn encode(&self) -> String {
        self.0.iter().copied().map(encode_time).collect::<Vec<_>>().join(" ")
    }

    /// Limits `now` to the time confirmed by the recent completions.
    fn trusted(&self, now: SystemTime) -> SystemTime {
        self.0.iter().filter_map(|time| time.checked_add(TOLERANCE)).fold(now, SystemTime::min)
    }

    /// Returns the times after a completion at `now`, or `None` if no write is needed.
    fn after_completion(&self, now: SystemTime) -> Option<Self> {
        if self.trusted(now) < now {
            let kept = &self.0[self.0.len().saturating_sub(CONFIRMATIONS - 1)..];
            return Some(Self([kept, &[now]].concat()));
        }
        let distance = |time| now.duration_since(time).unwrap_or_else(|ahead| ahead.duration());
        let is_current = matches!(self.0[..], [time] if distance(time) < TOLERANCE / 2);
        (!is_current).then(|| Self(vec![now]))
    }
}
