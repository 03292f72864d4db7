//! Register deletion, with recovery from lost replies.
//!
//! # Implementation
//!
//! 1. We read the register, check the recipe's condition and delete that same version, which
//!    ensures that the condition holds for the deleted content. After a conflict, we start over.
//! 2. Versions never repeat, so a late or duplicate request can't delete a newer value.
//! 3. If the reply is lost, we retry for up to one request timeout. If the service rejects the
//!    retry, a read on the same session determines the outcome:
//!    - If the header shows a write on top of the version ([`crate::client::register::record`],
//!      step 4), none of our requests can ever be applied, and it is safe to start over.
//!    - If the register has no value, either this caller or another one deleted the version.
//!    - Any other content may have been created after our deletion. Starting over could delete
//!      twice, so the result is [`ErrorKind::Indeterminate`].
//! 4. A deletion also removes a placeholder, but doesn't start over if a writer got there first.
//! 5. Once the future is dropped, no new deletion starts, but one that has already started may
//!    still be applied.

use crate::client::key_handle::KeyHandle;
use crate::client::register::record::{RegisterRecord, without_placeholder};
use crate::client::requests::request_idempotent;
use crate::contract::session::{DeleteOutcome, VersionedValue};
use crate::error::{Error, ErrorKind};

/// The outcome of deleting a version.
enum Deletion {
    Applied,
    /// Nothing was deleted, and nothing will be.
    Refused,
    /// The version was deleted, possibly by another caller. Contains the error for the lost reply.
    Gone(Error),
}

/// The outcome of repeating a deletion after a lost reply.
enum RetryOutcome {
    Deleted,
    /// The retry was rejected. Contains the register as read afterwards on the same session.
    Refused(Option<VersionedValue>),
}

impl KeyHandle {
    /// Deletes the register if `check` accepts its content. Returns `false` if there is no value.
    ///
    /// # Errors
    /// The same errors as [`KeyHandle::delete_register`], and errors from `check`.
    pub(crate) async fn delete_record<F: Future<Output = Result<(), Error>>>(
        &self,
        operation: &'static str,
        check: impl Fn(Option<VersionedValue>) -> F,
    ) -> Result<bool, Error> {
        let register = self.path(operation)?;
        let mut backoff = self.conflict_backoff();

        loop {
            let stored = self.read_register(operation, &register).await?;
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

    /// Deletes the register at `version`. Returns `true` if it was this call that deleted it.
    ///
    /// # Errors
    /// The same errors as [`KeyHandle::delete_register`].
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
                    DeleteOutcome::Deleted => Ok(RetryOutcome::Deleted),
                    DeleteOutcome::VersionDiffers => {
                        let stored = live.session.read(register).await?;
                        Ok(RetryOutcome::Refused(stored))
                    }
                }
            });
            repeated.await
        };
        let stored = match self.run_to_completion(operation, requests).await {
            Ok(RetryOutcome::Deleted) => return Ok(Deletion::Applied),
            Ok(RetryOutcome::Refused(stored)) => stored,
            Err(_) => return Err(unanswered),
        };

        match RegisterRecord::decode(stored.as_ref()) {
            Some(record) if record.is_successor_of(version) => Ok(Deletion::Refused),
            Some(record) if record.value.is_none() => Ok(Deletion::Gone(unanswered)),
            _ => Err(unanswered),
        }
    }
}
