//! Writes of registers whose lost replies are made good, and changes that are tried until they win.
//!
//! # Implementation
//!
//! **One write** ([`Resource::write_record`]) is sent, and decided by the service, if its reply comes. If it does not, it is sent again and the register is
//! read, and the write ids in it ([`crate::client::register_record`]) decide:
//!
//! ```text
//! sent ── reply ───────────────────────────────────────→ written, refused
//!   └─ reply lost → sent again, read ── applied, void ──→ written, refused
//!                       ↑             ├─ open ──┐
//!                       └─────────────┼─────────┘
//!                                     └─ unknown, or no time left → Indeterminate
//! ```
//!
//! *Sent again* is the same write with the same id on the same base, so that it and the one that is still on its way make each other void. It is done
//! only where the write has a base: an unconditional write is looked for, but not repeated, since what others have written meanwhile
//! is not to be overwritten. A refusal of the repetition tells nothing of the first sending; the read that follows on the same session, and
//! which is as new as the refusal, does. One refusal is final for both: an attempt that has lost its entry never has one again.
//!
//! All this is tried for one request time-out from the first lost reply on, then the write is [`ErrorKind::Indeterminate`]. A write on condition
//! of a hold whose entry is gone cannot be applied any more, and is `Indeterminate` as soon as a read does not find it.
//!
//! **A change** ([`Resource::update_within`]) reads, computes, and commits on the version that it read; who loses a race computes again from what the winner
//! wrote. One that writes nothing ends at the read, which is as new as all that anybody was told before it (contract, `read`). The delay between tries doubles and is jittered, so that many writers get apart. Somebody always wins: a
//! write is refused only because another one was applied.
//!
//! **A write on condition of a hold** is noted there from before it is sent until it is known what came of it
//! ([`HoldState::begin_write`](crate::engine::held::HoldState::begin_write)): the service compares the entry, which may have more than one holder, one
//! after the other.
//!
//! **At each await.** These run in the caller's future. Dropped, they send nothing more; a write that was sent is decided by the service, and whoever
//! dropped it does not know how. Nothing else exists at the service.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use crate::client::coordinator::Resource;
use crate::client::register_record::{RegisterRecord, WriteId, WriteStatus, encode_first};
use crate::contract::backend::{RegisterWrite, RegisterWriteOutcome};
use crate::contract::contenders::AttemptId;
use crate::contract::key_path::KeyPath;
use crate::contract::session_deadline::LossReason;
use crate::engine::held::Held;
use crate::engine::queue_entry::transient_backoff;
use crate::error::{Error, ErrorKind};
use crate::util::acquire_timeout::AcquireTimeout;
use crate::util::environment::Backoff;

/// What a write is made on.
#[derive(Clone, Copy)]
pub(crate) enum Precondition<'a> {
    /// Whatever is there.
    Any,
    /// This version; 0 means nothing.
    Version(u64),
    /// What was read.
    Unchanged(&'a RegisterRecord),
}

/// What came of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WriteOutcome {
    /// It was applied, and made this version.
    Written { version: u64 },
    /// It was not: the version is another.
    VersionDiffers,
}

/// What to make of a register that was read.
pub(crate) enum Update<T> {
    /// It is well as it is.
    Keep(T),
    /// It shall have this value.
    Write(Bytes, T),
}

/// What came of a change.
pub(crate) enum UpdateOutcome<T> {
    /// Nothing was to be written.
    Kept(T),
    /// It was written, and has this version.
    Written(u64, T),
    /// Others were faster each time.
    TimedOut,
}

/// Whether a write that failed like that may have been applied, or may still be.
fn is_indeterminate(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::Indeterminate | ErrorKind::DriverGone)
}

impl Resource {
    /// Reads the register of this name.
    ///
    /// # Errors
    /// As [`Resource::read_register`], and [`ErrorKind::Corrupt`] if the value is not of our making.
    pub(crate) async fn read_record(&self, operation: &'static str) -> Result<RegisterRecord, Error> {
        let register = self.read_register(operation, &self.path(operation)?).await?;
        RegisterRecord::decode(register.as_ref()).ok_or_else(|| self.corrupt_register(operation))
    }

    /// The error for a value that is not of our making.
    pub(crate) fn corrupt_register(&self, operation: &'static str) -> Error {
        self.error(
            ErrorKind::Corrupt,
            operation,
            "the register holds something that was not written by this recipe",
        )
    }

    /// Writes the register of this name on condition of `precondition`, and of `held` if given, and finds out what came of it.
    ///
    /// # Errors
    /// As [`Resource::write_register`]; [`ErrorKind::Lost`] if the hold is over, nothing written; for what `held` must be,
    /// as [`Resource::held_condition`].
    pub(crate) async fn write_record(
        &self,
        operation: &'static str,
        precondition: Precondition<'_>,
        value: &[u8],
        held: Option<&Held>,
    ) -> Result<WriteOutcome, Error> {
        let register = self.path(operation)?;
        let if_held = held.map(|held| self.held_condition(operation, held)).transpose()?;
        let if_version = match precondition {
            Precondition::Any => None,
            Precondition::Version(version) => Some(version),
            Precondition::Unchanged(record) => Some(record.version),
        };
        let write_id = WriteId { base_version: if_version, nonce: self.random_nonce(operation)? };
        let value = match precondition {
            Precondition::Unchanged(record) => record.encode_next(write_id, value),
            Precondition::Any | Precondition::Version(_) => encode_first(write_id, value),
        };
        let write = RegisterWrite { value, if_version, if_held };
        // From here on the service may carry it out at any time, for as long as the entry is there.
        let pending_write = match held {
            Some(held) => Some(held.state().begin_write().ok_or_else(|| self.lost_error(operation, held))?),
            None => None,
        };
        let outcome = self.write_and_resolve(operation, &register, write, write_id, held).await;
        if let Some(pending_write) = pending_write
            && !outcome.as_ref().is_err_and(is_indeterminate)
        {
            pending_write.resolve();
        }
        outcome
    }

    async fn write_and_resolve(
        &self,
        operation: &'static str,
        register: &KeyPath,
        write: RegisterWrite,
        write_id: WriteId,
        held: Option<&Held>,
    ) -> Result<WriteOutcome, Error> {
        let lost = || match held {
            Some(held) => Err(self.lost_error(operation, held)),
            None => Err(self.error(
                ErrorKind::Lost,
                operation,
                "the service reports a condition that was not asked for",
            )),
        };
        match self.write_register(operation, register, write.clone()).await {
            Ok(RegisterWriteOutcome::Written { version }) => Ok(WriteOutcome::Written { version }),
            Ok(RegisterWriteOutcome::VersionDiffers) => Ok(WriteOutcome::VersionDiffers),
            Ok(RegisterWriteOutcome::NotHeld) => lost(),
            Err(error) if error.kind() == ErrorKind::Indeterminate => {
                match self.resolve_indeterminate(operation, register, write, write_id, held, error).await? {
                    RegisterWriteOutcome::Written { version } => Ok(WriteOutcome::Written { version }),
                    RegisterWriteOutcome::VersionDiffers => Ok(WriteOutcome::VersionDiffers),
                    RegisterWriteOutcome::NotHeld => lost(),
                }
            }
            Err(error) => Err(error),
        }
    }

    /// Finds out what became of a write whose reply was lost.
    async fn resolve_indeterminate(
        &self,
        operation: &'static str,
        register: &KeyPath,
        write: RegisterWrite,
        write_id: WriteId,
        held: Option<&Held>,
        unanswered: Error,
    ) -> Result<RegisterWriteOutcome, Error> {
        let deadline = Instant::now().checked_add(self.coordinator().engine().request_timeout);
        let mut backoff = transient_backoff(&self.coordinator().engine().random_source);
        loop {
            // The service refuses the write from then on, so the next read decides.
            let entry_is_gone = held.and_then(|held| held.state().end_reason()).is_some_and(|reason| {
                use LossReason::{EntryRemoved, ForceReleased, SessionEnded};
                matches!(reason, SessionEnded | EntryRemoved | ForceReleased)
            });
            let response = match write_id.base_version {
                Some(_) => self.repeat_write(operation, register, write.clone()).await,
                None => self.read_register(operation, register).await.map(|value| (None, value)),
            };
            match response {
                Ok((Some(written @ RegisterWriteOutcome::Written { .. }), _)) => return Ok(written),
                Ok((refused, value)) => {
                    // Another one's value says nothing of the writes before it.
                    let status = RegisterRecord::decode(value.as_ref())
                        .map_or(WriteStatus::Unknown, |record| record.write_status(write_id));
                    match (status, refused) {
                        (WriteStatus::Applied { version }, _) => {
                            return Ok(RegisterWriteOutcome::Written { version });
                        }
                        (
                            WriteStatus::NotApplied | WriteStatus::Pending,
                            Some(RegisterWriteOutcome::NotHeld),
                        ) => {
                            return Ok(RegisterWriteOutcome::NotHeld);
                        }
                        (WriteStatus::NotApplied, _) => return Ok(RegisterWriteOutcome::VersionDiffers),
                        (WriteStatus::Unknown, _) => return Err(unanswered),
                        (WriteStatus::Pending, _) if entry_is_gone => return Err(unanswered),
                        (WriteStatus::Pending, _) => {}
                    }
                }
                Err(error) if matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::Indeterminate) => {}
                Err(_) => return Err(unanswered),
            }
            if deadline.is_some_and(|deadline| Instant::now() >= deadline) {
                return Err(unanswered);
            }
            self.sleep(backoff.next_delay()).await;
        }
    }

    /// Changes the register of this name to what `compute` makes of it, as often as that takes, until the timeout. `compute` is called
    /// anew after each lost race.
    ///
    /// # Errors
    /// As [`Resource::write_record`] and [`Resource::read_record`], and those of `compute`.
    pub(crate) async fn update_within<T>(
        &self,
        operation: &'static str,
        timeout: AcquireTimeout,
        held: Option<&Held>,
        mut compute: impl FnMut(&RegisterRecord) -> Result<Update<T>, Error>,
    ) -> Result<UpdateOutcome<T>, Error> {
        let deadline = match timeout {
            AcquireTimeout::Immediate => Some(Instant::now()),
            AcquireTimeout::After(timeout) => Instant::now().checked_add(timeout),
            AcquireTimeout::Never => None,
        };
        let mut backoff = {
            let random_source = self.coordinator().engine().random_source.clone();
            Backoff::with_random_source(Duration::from_millis(2), Duration::from_millis(200), random_source)
        };
        loop {
            let seen = self.read_record(operation).await?;
            let (value, output) = match compute(&seen)? {
                Update::Keep(output) => return Ok(UpdateOutcome::Kept(output)),
                Update::Write(value, output) => (value, output),
            };
            match self.write_record(operation, Precondition::Unchanged(&seen), &value, held).await? {
                WriteOutcome::Written { version } => return Ok(UpdateOutcome::Written(version, output)),
                WriteOutcome::VersionDiffers => {}
            }
            let delay = backoff.next_delay();
            if deadline.is_some_and(|deadline| Instant::now() + delay >= deadline) {
                return Ok(UpdateOutcome::TimedOut);
            }
            self.sleep(delay).await;
        }
    }

    /// The same without a timeout.
    pub(crate) async fn update<T>(
        &self,
        operation: &'static str,
        held: Option<&Held>,
        compute: impl FnMut(&RegisterRecord) -> Result<Update<T>, Error>,
    ) -> Result<T, Error> {
        match self.update_within(operation, AcquireTimeout::Never, held, compute).await? {
            UpdateOutcome::Kept(output) | UpdateOutcome::Written(_, output) => Ok(output),
            UpdateOutcome::TimedOut => {
                Err(self.error(ErrorKind::Unavailable, operation, "others were faster each time"))
            }
        }
    }

    /// Where the service finds what `held` stands for.
    ///
    /// # Errors
    /// [`ErrorKind::Unsupported`] if the service has no such writes, [`ErrorKind::InvalidArgument`] if it is held over another
    /// coordinator, [`ErrorKind::Lost`] if it is known to be over.
    fn held_condition(&self, operation: &'static str, held: &Held) -> Result<(KeyPath, AttemptId), Error> {
        self.check_conditional_writes(operation)?;
        let state = held.state();
        if !state.belongs_to(self.coordinator().engine()) {
            let detail = format!("{:?} is held over another coordinator", held.name());
            return Err(self.error(ErrorKind::InvalidArgument, operation, &detail));
        }
        if state.end_reason().is_some() {
            return Err(self.lost_error(operation, held));
        }
        let (path, attempt) = state.entry();
        Ok((path.clone(), attempt))
    }

    /// # Errors
    /// [`ErrorKind::Unsupported`] if the service cannot write on condition of a hold.
    pub(crate) fn check_conditional_writes(&self, operation: &'static str) -> Result<(), Error> {
        if self.coordinator().capabilities().conditional_writes {
            return Ok(());
        }
        let detail = "the service cannot write on condition that a lock is held";
        Err(self.error(ErrorKind::Unsupported, operation, detail))
    }

    /// The error of a write on condition of something that is held no longer.
    pub(crate) fn lost_error(&self, operation: &'static str, held: &Held) -> Error {
        // The service may know it first.
        let reason = held.state().end_reason().unwrap_or(LossReason::EntryRemoved);
        self.add_context(Error::lost(operation, reason))
    }

    /// The content of a register that is created with this value, if it is absent.
    pub(crate) fn encode_initial(&self, operation: &'static str, value: &[u8]) -> Result<Bytes, Error> {
        Ok(encode_first(WriteId { base_version: Some(0), nonce: self.random_nonce(operation)? }, value))
    }

    fn random_nonce(&self, operation: &'static str) -> Result<u64, Error> {
        self.coordinator().engine().random_source.next_u64().map_err(|error| {
            self.error(ErrorKind::Unavailable, operation, "the system gives no randomness").with_source(error)
        })
    }
}
