//! The removal of expired records.
//!
//! # Implementation
//!
//! 1. **Sampling.** After its release, a runner reads the [`SAMPLE_SIZE`] records that follow its
//!    own record in the namespace, and deletes the expired records. The paths start with a hash, so
//!    this is a random sample of all jobs. Concurrent runners take different samples without
//!    any coordination.
//! 2. **Bound.** A completion adds a record. If a share `s` of the records has expired, the
//!    completion removes `s` × [`SAMPLE_SIZE`] records on average. So `s` settles at an eighth.
//! 3. **Deletion** requires the version that was read. So a new record of the same occurrence is
//!    never deleted, even by a late request.
//! 4. **Clocks.** A runner with a clock far ahead would take every record for expired. So the
//!    [`RecentTimes`] in a register limit the runner's time. The register is written at most twice
//!    per completion, and a failure is ignored.
//! 5. The caller waits for at most a request timeout. After a drop or an error, requests already
//!    sent may still be applied, and the remaining expired records stay for a later sample.
//! 6. A full service refuses the record, so no completion would take a sample. So a runner also
//!    goes through the records while its write takes long.

use std::convert::Infallible;
use std::time::{Duration, SystemTime};

use futures_util::future::{join, join_all, try_join};

use super::Once;
use super::recent_times::RecentTimes;
use super::record::Record;
use crate::contract::key_path::{KeyKind, KeyPath};
use crate::contract::session::RegisterWrite;
use crate::error::{Error, ErrorKind};

/// The number of records examined per completion.
const SAMPLE_SIZE: usize = 8;

const ROOM_INTERVAL: Duration = Duration::from_secs(1);

impl Once {
    /// Replaces the job's latest record, and deletes the expired records in a sample.
    pub(super) async fn clean_up(&self, operation: &'static str, own: &Record) -> Result<(), Error> {
        let removal = async {
            let (sample, times) = try_join(self.sample(operation), self.recent_times(operation)).await?;
            let removals = sample.iter().map(|path| self.remove_if_expired(operation, path, &times));
            join_all(removals).await.into_iter().collect::<Result<(), Error>>()
        };

        let engine = self.key.coordinator().engine();
        tokio::select! {
            biased;
            () = engine.draining.cancelled() => Ok(()),
            (replaced, removed) = join(self.replace_latest(operation, own), removal) => replaced.and(removed),
            () = self.key.sleep(engine.request_timeout) => {
                Err(self.key.error(ErrorKind::Unavailable, operation, "the service did not answer in time"))
            }
        }
    }

    /// Deletes expired records, a sample per [`ROOM_INTERVAL`], until the future is dropped.
    pub(super) async fn make_room(&self, operation: &'static str) -> Infallible {
        // Only once, or the runner would confirm its own clock.
        let times = loop {
            self.key.sleep(ROOM_INTERVAL).await;
            if let Ok(times) = self.recent_times(operation).await {
                break times;
            }
        };

        let mut after = String::new();
        loop {
            let page = self.key.list_registers_after(operation, KeyKind::Once, "", &after, SAMPLE_SIZE);
            let mut page = page.await.unwrap_or_default();
            page.truncate(SAMPLE_SIZE);
            join_all(page.iter().map(|path| self.remove_if_expired(operation, path, &times))).await;

            // A page that is not full is the last, so the next page is the first again.
            after = match page.get(SAMPLE_SIZE - 1) {
                Some(last) => last.last_segment().to_owned(),
                None => String::new(),
            };
            self.key.sleep(ROOM_INTERVAL).await;
        }
    }

    async fn sample(&self, operation: &'static str) -> Result<Vec<KeyPath>, Error> {
        let own = self.record_path(operation)?;
        let list = |after, count| self.key.list_registers_after(operation, KeyKind::Once, "", after, count);

        let mut sample = list(own.last_segment(), SAMPLE_SIZE).await?;
        if sample.len() < SAMPLE_SIZE {
            let from_start = list("", SAMPLE_SIZE - sample.len()).await?;
            sample.extend(from_start.into_iter().filter(|path| *path < own));
        }

        sample.truncate(SAMPLE_SIZE);
        Ok(sample)
    }

    /// Adds the local time to the recent times, and returns their previous state.
    async fn recent_times(&self, operation: &'static str) -> Result<RecentTimes, Error> {
        let coordinator = self.key.coordinator();
        let path = KeyPath::recent_times(coordinator.namespace());
        let stored = self.key.read_register(operation, &path).await?;

        let (host, now) = self.local_time();
        let recent = stored.as_ref().map(|stored| RecentTimes::decode(&stored.value)).unwrap_or_default();
        if let Some(next) = recent.after_completion(host, now) {
            let if_version = Some(stored.map_or(0, |stored| stored.version));
            let write = RegisterWrite { value: next.encode().into(), if_version, if_held: None };
            // A full service refuses the write, but accepts deletions.
            let _ = self.key.write_register(operation, &path, write).await;
        }
        Ok(recent)
    }

    fn local_time(&self) -> (&str, SystemTime) {
        let engine = self.key.coordinator().engine();
        (&engine.holder.host, engine.options.clock.wall_time())
    }

    async fn remove_if_expired(
        &self,
        operation: &'static str,
        path: &KeyPath,
        times: &RecentTimes,
    ) -> Result<(), Error> {
        let Some(stored) = self.key.read_register(operation, path).await? else { return Ok(()) };

        let (host, now) = self.local_time();
        let Some(record) = Record::decode(&stored.value) else { return Ok(()) };
        if record.is_expired(times.trusted(host, now, &record.host)) {
            self.key.delete_register(operation, path, stored.version).await?;
        }
        Ok(())
    }
}
