//! Deletions of registers, with recovery from lost replies.
//!
//! # Implementation
//!
//! 1. A deletion reads the register, checks the recipe's condition, and deletes the same
//!    version. So the condition holds for the deleted content. After a conflict, the deletion
//!    starts again.
//! 2. A version never repeats. So a late or repeated request cannot delete a newer value.
//! 3. After a lost reply, the request is repeated for a request timeout. If the service refuses the
//!    repetition, a read on the same session decides:
//!    - The header shows a write on the version ([`crate::client::register::record`], step 4). Then
//!      no request of this deletion is ever applied, so a new start is safe.
//!    - The register has no value. Then this caller or a rival has deleted the version.
//!    - Any different content may have been created after this deletion. To start again could
//!      delete twice, so the result is [`ErrorKind::Indeterminate`].
//! 4. A deletion also removes a placeholder, but does not start again if a writer was faster.
//! 5. Only a read that cannot be stale proves the lack of a value (`Session` contract, clause 5).
//! 6. Dropping the future starts no further deletion. A started deletion may still be applied.

use crate::client::key_handle::KeyHandle;
use crate::client::register::record::{RegisterRecord, without_placeholder};
use crate::client::requests::request_idempotent;
use crate::contract::key_path::KeyPath;
use crate::contract::session::{DeleteOutcome, VersionedValue};
use crate::error::{Error, ErrorKind};

/// The outcome of deleting a version.
enum Deletion {
    Applied,
    /// Nothing was deleted, and nothing will be.
    Refused,
    /// The version was deleted, but perhaps by a rival. Contains the error of the lost reply.
    Gone(Error),
}

/// The outcome of repeating a deletion after a lost reply.
enum Repetition {
    Deleted,
    /// Contains the register, as read on the same session after the refusal.
    Refused(Option<VersionedValue>),
}

impl KeyHandle {
    /// Deletes the register if `check` accepts its content. Returns `false` if there is no value.
    ///
    /// # Errors
    /// As [`KeyHandle::delete_register`], and errors from `check`.
    pub(crate) async fn delete_record<F: Future<Output = Result<(), Error>>>(
        &self,
        operation: &'static str,
        check: impl Fn(Option<VersionedValue>) -> F,
    ) -> Result<bool, Error> {
        let register = self.path(operation)?;
        let mut backoff = self.conflict_backoff();

        loop {
            let stored = self.read_for_deletion(operation, &register).await?;
            let value = without_placeholder(stored.as_ref()).cloned();
            let has_value = value.is_some();
            check(value).await?;

            let Some(stored) = stored else { return Ok(false) };
            match self.delete_and_resolve(operation, stored.version).await? {
                Deletion::Refused if has_value => self.sleep(backoff.next_delay()).await,
                _ => return Ok(has_value),
            }
        }
    }

    /// Reads the register. The result can only be stale if it has a value.
    async fn read_for_deletion(
        &self,
        operation: &'static str,
        register: &KeyPath,
    ) -> Result<Option<VersionedValue>, Error> {
        let stored = self.read_register(operation, register).await?;
        let has_value = without_placeholder(stored.as_ref()).is_some();
        if has_value || self.coordinator().capabilities().fresh_reads {
            return Ok(stored);
        }

        self.read_register_confirmed(operation, register).await
    }

    /// Deletes the register at `version`. Returns `true` if this call made the deletion.
    ///
    /// # Errors
    /// As [`KeyHandle::delete_register`].
    pub(crate) async fn delete_version(&self, operation: &'static str, version: u64) -> Result<bool, Error> {
        match self.delete_and_resolve(operation, version).await? {
            Deletion::Applied => Ok(true),
            Deletion::Refused => Ok(false),
            Deletion::Gone(unanswered) => Err(unanswered),
        }
    }

    async fn delete_and_resolve(&self, operation: &'static str, version: u64) -> Result<Deletion, Error> {
        let engine = self.coordinator().engine().clone();
        let register = self.path(operation)?;
        if version == 0 {
            return Ok(Deletion::Refused);
        }

        let unanswered = match self.delete_register(operation, &register, version).await {
            Ok(DeleteOutcome::Deleted) => return Ok(Deletion::Applied),
            Ok(DeleteOutcome::VersionDiffers) => return Ok(Deletion::Refused),
            Err(error) if error.kind() == ErrorKind::Indeterminate => error,
            Err(error) => return Err(error),
        };

        let requests = async move {
            let register = &register;
            let repeated = request_idempotent(&engine, |live| async move {
                match live.session.delete(register, version).await? {
                    DeleteOutcome::Deleted => Ok(Repetition::Deleted),
                    DeleteOutcome::VersionDiffers => {
                        let stored = live.session.read(register).await?;
                        Ok(Repetition::Refused(stored))
                    }
                }
            });
            repeated.await
        };
        let stored = match self.run_to_completion(operation, requests).await {
            Ok(Repetition::Deleted) => return Ok(Deletion::Applied),
            Ok(Repetition::Refused(stored)) => stored,
            Err(_) => return Err(unanswered),
        };

        match RegisterRecord::decode(stored.as_ref()) {
            Some(record) if record.is_successor_of(version) => Ok(Deletion::Refused),
            Some(record) if record.value.is_none() => Ok(Deletion::Gone(unanswered)),
            _ => Err(unanswered),
        }
    }
}
