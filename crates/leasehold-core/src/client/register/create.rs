//! Conditional writes of a register's first value.
//!
//! # Implementation
//!
//! A register goes back to version 0 whenever it is deleted, so a write that is conditional on
//! version 0 could be applied twice, or after it was rejected. To prevent this, we create a value
//! in two steps.
//!
//! 1. The first step writes a [placeholder](crate::client::register::record) if the register is
//!    absent. Applications see no change, so this request may be repeated or arrive late.
//!    Concurrent writers share a placeholder.
//! 2. The second step replaces the placeholder by compare-and-set. Its base is above 0, so
//!    [`crate::client::register::write`] applies the write at most once, and never after a
//!    deletion.
//! 3. If the second step is rejected, that doesn't prove that a value existed, because the
//!    placeholder may have been deleted. The writer starts over until it either succeeds or reads a
//!    value.
//! 4. Both steps of a guarded write require the hold. If the second step fails permanently, the
//!    writer deletes the placeholder.
//! 5. A placeholder is left behind if there is an outage, the first step arrives late, or the
//!    future is dropped between the steps. The next write or deletion removes it.

use bytes::Bytes;

use crate::client::key_handle::KeyHandle;
use crate::client::register::record::{PLACEHOLDER, RegisterRecord};
use crate::client::register::refusal::AfterRefusal;
use crate::client::register::write::{Precondition, WriteReply, is_indeterminate};
use crate::client::requests::{RequestError, request_idempotent};
use crate::contract::backend_error::BackendError;
use crate::contract::key_path::KeyPath;
use crate::contract::session::{HeldEntry, RegisterWrite, RegisterWriteOutcome, Session};
use crate::engine::held::Held;
use crate::error::{Error, ErrorKind};

/// The outcome of the first step.
pub(crate) enum Reservation {
    /// The register is a placeholder with this version.
    Placeholder(u64),
    /// The register has a value.
    Occupied,
    /// The hold has ended.
    NotHeld,
}

/// Writes a placeholder if the register is absent. Safe to repeat.
pub(crate) async fn reserve_register(
    session: &dyn Session,
    register: &KeyPath,
    if_held: Option<HeldEntry>,
) -> Result<Reservation, BackendError> {
    let write = RegisterWrite { value: Bytes::from_static(PLACEHOLDER), if_version: Some(0), if_held };
    loop {
        match session.write(register, write.clone()).await? {
            RegisterWriteOutcome::Written { version } => return Ok(Reservation::Placeholder(version)),
            RegisterWriteOutcome::NotHeld => return Ok(Reservation::NotHeld),
            RegisterWriteOutcome::VersionDiffers => {}
        }

        match session.read(register).await? {
            Some(stored) if stored.value == PLACEHOLDER => {
                return Ok(Reservation::Placeholder(stored.version));
            }
            Some(_) => return Ok(Reservation::Occupied),
            // The register was deleted after our write was rejected.
            None => {}
        }
    }
}

impl KeyHandle {
    /// Writes `value` if the register has no value.
    ///
    /// # Errors
    /// The same errors as [`KeyHandle::write_record`].
    pub(super) async fn create_record(
        &self,
        operation: &'static str,
        value: &[u8],
        held: Option<&Held>,
    ) -> Result<WriteReply, Error> {
        while let Some(placeholder) = self.reserve(operation, held).await? {
            let write_id = match self.replace_placeholder(operation, placeholder, value, held).await? {
                WriteReply::Refused(Some(write_id)) => write_id,
                WriteReply::Refused(None) => continue,
                written @ WriteReply::Written { .. } => return Ok(written),
            };

            match self.check_refusal(operation, write_id).await? {
                AfterRefusal::Applied { version } => return Ok(WriteReply::Written { version }),
                AfterRefusal::NotApplied(Some(RegisterRecord { value: None, .. })) => {}
                AfterRefusal::NotApplied(_) => break,
            }
        }
        Ok(WriteReply::Refused(None))
    }

    /// Returns the version of a placeholder, or `None` if the register has a value.
    ///
    /// # Errors
    /// The same errors as [`KeyHandle::write_record`], but a lost reply counts as a timeout.
    pub(super) async fn reserve(
        &self,
        operation: &'static str,
        held: Option<&Held>,
    ) -> Result<Option<u64>, Error> {
        let engine = self.coordinator().engine().clone();
        let register = self.path(operation)?;
        let if_held = match held {
            Some(held) => Some(self.held_condition(operation, held)?),
            None => None,
        };
        let guard = held.zip(if_held.clone());

        let requests = async move {
            let register = &register;
            let if_held = &if_held;
            let reserved = request_idempotent(&engine, |live| async move {
                reserve_register(&*live.session, register, if_held.clone()).await
            });
            reserved.await.map_err(RequestError::for_read_only)
        };

        match self.run_to_completion(operation, requests).await? {
            Reservation::Placeholder(version) => Ok(Some(version)),
            Reservation::Occupied => Ok(None),
            Reservation::NotHeld => Err(self.not_held_error(operation, guard)),
        }
    }

    /// Writes `value` if the register is still the placeholder with `version`.
    ///
    /// # Errors
    /// The same errors as [`KeyHandle::write_record`].
    pub(super) async fn replace_placeholder(
        &self,
        operation: &'static str,
        version: u64,
        value: &[u8],
        held: Option<&Held>,
    ) -> Result<WriteReply, Error> {
        let outcome = self.write_value(operation, Precondition::Version(version), value, held).await;

        // During an outage, a deletion would only delay the error.
        if let Err(error) = &outcome
            && !is_indeterminate(error)
            && error.kind() != ErrorKind::Unavailable
        {
            let _ = self.delete_register(operation, &self.path(operation)?, version).await;
        }
        outcome
    }
}
