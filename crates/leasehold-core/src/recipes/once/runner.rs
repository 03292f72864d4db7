//! What happens under the run lock: running the job and writing its record.
//!
//! # Implementation
//!
//! 1. **Recorded at most once.** The write is conditional on both the run lock (`if_held`) and the
//!    version of an absent or expired record. Both are checked in one transaction, so a paused
//!    runner that has lost the lock cannot record anything.
//! 2. **Retries.** The runner retries the write for as long as it holds the lock, so that an outage
//!    doesn't discard finished work. A retry leaves any valid record in place, and the attempt
//!    stored in that record shows whether an earlier write was applied.
//! 3. **Late writes.** Once the runner's entry is gone, the service rejects all of its writes, so a
//!    record that is deleted after that never reappears. If a reply is lost, only such a rejection
//!    followed by a read proves that nothing was recorded.
//! 4. Dropping the future drops the job. The service may still apply a write that was already sent.

use std::panic::resume_unwind;

use super::record::{Completion, Record, stored_time, whole_millis};
use super::{JobResult, Once};
use crate::client::held_guard::HeldGuard;
use crate::client::work::{WorkOutcome, report_error, report_panic, run_work};
use crate::contract::session::{RegisterWrite, RegisterWriteOutcome};
use crate::engine::Engine;
use crate::engine::held::Held;
use crate::engine::queue_entry::transient_backoff;
use crate::error::{Error, ErrorKind};

impl Once {
    /// Runs the job, records its completion and waits for the release, so that the next caller
    /// finds the run lock free. An unconfirmed release is not an error.
    pub(super) async fn run_and_release<F, W, R, E>(
        &self,
        operation: &'static str,
        guard: HeldGuard,
        work: F,
    ) -> Result<Result<Completion, E>, Error>
    where
        F: FnOnce(Held) -> W,
        W: Future<Output = Result<R, E>>,
        R: JobResult,
    {
        let held = guard.held().clone();
        let outcome = self.run_and_record(operation, &held, work).await;
        let _ = guard.release().await;

        if let Ok(Ok(Completion { ran_here: true, .. })) = &outcome {
            let cleaned = self.clean_up(operation).await;
            if let Err(error) = cleaned {
                held.state().reporter().cleanup_failed(&error);
            }
        }
        outcome
    }

    async fn run_and_record<F, W, R, E>(
        &self,
        operation: &'static str,
        held: &Held,
        work: F,
    ) -> Result<Result<Completion, E>, Error>
    where
        F: FnOnce(Held) -> W,
        W: Future<Output = Result<R, E>>,
        R: JobResult,
    {
        // The session has seen the grant, so it also sees what the previous runner recorded.
        let stored = self.key.read_register_unconfirmed(operation, &self.record_path(operation)?).await?;
        let (version, found) = self.versioned_record(operation, stored)?;
        if let Some(done) = found.filter(|found| !self.is_expired(found)) {
            return Ok(Ok(done.into()));
        }

        let engine = self.key.coordinator().engine();
        let begun = engine.options.clock.now();
        let result = match run_job(engine, held, work).await {
            Ok(Ok(result)) => result.into_bytes(),
            Ok(Err(error)) => return Ok(Err(error)),
            Err(lost) => return Err(self.key.add_context(lost)),
        };
        if result.len() > Self::MAX_RESULT_BYTES {
            let detail = format!(
                "the result is {} bytes, but the limit is {}; store the data elsewhere and return its \
                 location",
                result.len(),
                Self::MAX_RESULT_BYTES
            );
            return Err(self.key.error(ErrorKind::TooLarge, operation, &detail));
        }

        let clock = &engine.options.clock;
        let now = clock.wall_time();
        // If the retention period overflows the clock, the record never expires.
        let expires_at = self.retention.and_then(|retention| stored_time(now.checked_add(retention)?));
        let record = Record {
            completed_at: stored_time(now).unwrap_or(now),
            duration: whole_millis(clock.now().saturating_since(begun)).unwrap_or_default(),
            expires_at,
            attempt: held.attempt(),
            host: engine.holder.host.clone(),
            result,
        };

        let recorded = tokio::select! {
            biased;
            recorded = self.write_record(operation, held, record, version) => recorded?,
            never = Box::pin(self.reclaim_space(operation)) => match never {},
        };
        Ok(Ok(Completion { ran_here: recorded.attempt == held.attempt(), record: recorded }))
    }

    /// Writes `record` over `version`, retrying while the run lock is held. Returns the stored
    /// record.
    async fn write_record(
        &self,
        operation: &'static str,
        held: &Held,
        record: Record,
        mut version: u64,
    ) -> Result<Record, Error> {
        let mut backoff = transient_backoff(&self.key.coordinator().engine().random_source);
        let path = self.record_path(operation)?;
        let entry = held.state().held_entry();

        let write = |version| {
            let write = RegisterWrite {
                value: record.encode(),
                if_version: Some(version),
                if_held: Some(entry.clone()),
            };
            self.key.write_register(operation, &path, write)
        };
        let counts = |found: &Record| found.attempt == record.attempt || !self.is_expired(found);

        let mut in_doubt = None;
        let error = loop {
            if !held.is_held() {
                break self.key.lost_error(operation, held);
            }

            let found = match write(version).await {
                Ok(RegisterWriteOutcome::Written { .. }) => return Ok(record.clone()),
                Ok(RegisterWriteOutcome::VersionDiffers) => self.read_record(operation).await,
                Ok(RegisterWriteOutcome::NotHeld) => break self.key.lost_error(operation, held),
                Err(error) => Err(error),
            };

            match found {
                Ok((_, Some(found))) if counts(&found) => return Ok(found),
                Ok((current, _)) => version = current,
                Err(error) => match error.kind() {
                    ErrorKind::Unavailable => {}
                    ErrorKind::Indeterminate => in_doubt = Some(error),
                    // The shutdown's grace period has expired, which also ended the hold.
                    ErrorKind::Closed => break self.key.lost_error(operation, held),
                    _ => break error,
                },
            }

            self.key.sleep(backoff.next_delay()).await;
        };

        // If we lost the lock, the next runner may have completed the job.
        if in_doubt.is_none() && error.kind() != ErrorKind::Lost {
            return Err(error);
        }

        let mut is_final = false;
        if in_doubt.is_some() {
            let outcome = write(version).await;
            is_final = matches!(outcome, Ok(RegisterWriteOutcome::NotHeld));
        }

        match self.read_record(operation).await {
            Ok((_, Some(found))) if counts(&found) => Ok(found),
            Ok(_) if is_final => Err(error),
            _ => Err(in_doubt.unwrap_or(error)),
        }
    }
}

/// Runs the job and reports its outcome. Only `Ok` means that it is done.
async fn run_job<F, W, R, E>(engine: &Engine, held: &Held, work: F) -> Result<Result<R, E>, Error>
where
    F: FnOnce(Held) -> W,
    W: Future<Output = Result<R, E>>,
{
    match run_work(held, work).await {
        WorkOutcome::Returned(result) => {
            if result.is_err() {
                report_error(engine, held, "the job returned an error to its caller".to_owned());
            }
            Ok(result)
        }
        WorkOutcome::Stopped(result) => {
            if result.is_ok() {
                held.state().reporter().done_after_stop(held.fencing_token());
            }
            Ok(result)
        }
        WorkOutcome::Panicked(panic) => {
            report_panic(engine, held, &*panic);
            resume_unwind(panic)
        }
        WorkOutcome::Lost(lost) => Err(lost),
    }
}
