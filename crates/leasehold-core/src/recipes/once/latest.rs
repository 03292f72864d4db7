//! The default retention period, which only starts when the job next completes.
//!
//! # Implementation
//!
//! 1. If no retention is set, the runner writes its record without an expiry. A per-job register,
//!    the *pointer*, stores the attempt and occurrence of the latest such record. It lives
//!    alongside the records, under a name that has no slash.
//! 2. After releasing the lock, the runner sets an expiry on the record that the pointer refers to,
//!    then moves the pointer to its own record. Both writes are conditional on the version that was
//!    read.
//! 3. If a concurrent runner moved the pointer first, this runner sets the expiry on its own
//!    record.
//! 4. As a result, a record only gets an expiry when there is a later or concurrent record without
//!    one. If the runner is dropped, crashes or hits an error, the worst case is that its own
//!    record is kept forever.

use std::time::SystemTime;

use super::Once;
use super::record::{Record, stored_time};
use crate::contract::contenders::AttemptId;
use crate::contract::key_path::{KeyKind, KeyPath, join_names};
use crate::contract::session::{RegisterWrite, RegisterWriteOutcome};
use crate::error::{Error, ErrorKind};

struct Pointer {
    path: KeyPath,
    version: u64,
    /// `None` for an absent or damaged pointer.
    target: Option<(AttemptId, Once)>,
}

impl Once {
    /// Makes `own` the job's latest record. Does nothing if the handle has a retention period or
    /// doesn't refer to an occurrence.
    pub(super) async fn replace_latest(&self, operation: &'static str, own: &Record) -> Result<(), Error> {
        let (Some(occurrence), None) = (&self.occurrence, self.retention) else { return Ok(()) };

        let Pointer { path, version, target } = self.read_pointer(operation).await?;
        if let Some((attempt, previous)) = target {
            previous.begin_retention(operation, attempt, own.completed_at).await?;
        }

        let value = format!("{} {occurrence}", own.attempt).into();
        let write = RegisterWrite { value, if_version: Some(version), if_held: None };
        let outcome = self.key.write_register(operation, &path, write).await?;
        if outcome != RegisterWriteOutcome::VersionDiffers {
            return Ok(());
        }

        let current = self.read_pointer(operation).await?.target.map(|(attempt, _)| attempt);
        if current.is_some_and(|attempt| attempt != own.attempt) {
            self.begin_retention(operation, own.attempt, own.completed_at).await?;
        }
        Ok(())
    }

    /// Deletes the pointer if it refers to this occurrence.
    pub(super) async fn delete_pointer(&self, operation: &'static str) -> Result<(), Error> {
        let Pointer { path, version, target } = self.read_pointer(operation).await?;
        if target.is_some_and(|(_, latest)| latest.occurrence == self.occurrence) {
            self.key.delete_register(operation, &path, version).await?;
        }
        Ok(())
    }

    async fn read_pointer(&self, operation: &'static str) -> Result<Pointer, Error> {
        let namespace = self.key.coordinator().namespace();
        let name = join_names(self.name(), "");
        let path = KeyPath::new(namespace, KeyKind::Once, name.trim_end_matches('/'))
            .map_err(|error| self.key.error(ErrorKind::InvalidName, operation, &error.to_string()))?;

        let Some(stored) = self.key.read_register(operation, &path).await? else {
            return Ok(Pointer { path, version: 0, target: None });
        };
        let target = self.decode_target(operation, &stored.value);
        Ok(Pointer { path, version: stored.version, target })
    }

    /// Decodes the value of a pointer. Returns `None` for a damaged value.
    fn decode_target(&self, operation: &'static str, value: &[u8]) -> Option<(AttemptId, Once)> {
        let (attempt, occurrence) = std::str::from_utf8(value).ok()?.split_once(' ')?;
        let attempt = attempt.parse().ok()?;
        let latest = self.occurrence(occurrence);

        let has_valid_name = latest.record_path(operation).is_ok();
        if has_valid_name { Some((attempt, latest)) } else { None }
    }

    /// Starts the default retention period for `attempt`'s record at `now`, unless the record
    /// already has an expiry.
    async fn begin_retention(
        &self,
        operation: &'static str,
        attempt: AttemptId,
        now: SystemTime,
    ) -> Result<(), Error> {
        let path = self.record_path(operation)?;
        let Some(stored) = self.key.read_register_unconfirmed(operation, &path).await? else { return Ok(()) };

        let Some(mut record) = Record::decode(&stored.value) else { return Ok(()) };
        if record.attempt != attempt || record.expires_at.is_some() {
            return Ok(());
        }

        let start = now.max(record.completed_at);
        record.expires_at = start.checked_add(Self::DEFAULT_RETENTION).and_then(stored_time);
        let write = RegisterWrite { value: record.encode(), if_version: Some(stored.version), if_held: None };
        self.key.write_register(operation, &path, write).await.map(drop)
    }
}
