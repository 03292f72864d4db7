//! Individual register requests and listings. Retries and dropped futures are handled by
//! [`crate::client::requests`].

use std::sync::Arc;

use crate::client::key_handle::KeyHandle;
use crate::contract::key_path::{KeyKind, KeyPath};
use crate::contract::session::{DeleteOutcome, RegisterWrite, RegisterWriteOutcome, VersionedValue};
use crate::error::Error;

impl KeyHandle {
    /// Reads a register's current value.
    ///
    /// # Errors
    /// The same errors as [`KeyHandle::read_with_retry`].
    pub(crate) async fn read_register(
        &self,
        operation: &'static str,
        register: &KeyPath,
    ) -> Result<Option<VersionedValue>, Error> {
        let register = register.clone();
        self.read_with_retry(operation, move |live| {
            let register = register.clone();
            async move { live.session.read(&register).await }
        })
        .await
    }

    /// Reads a register, possibly missing changes that this session hasn't seen. Don't let the
    /// result reach the application.
    ///
    /// # Errors
    /// The same errors as [`KeyHandle::read_with_retry`].
    pub(crate) async fn read_register_unconfirmed(
        &self,
        operation: &'static str,
        register: &KeyPath,
    ) -> Result<Option<VersionedValue>, Error> {
        let register = register.clone();
        self.read_with_retry(operation, move |live| {
            let register = register.clone();
            async move { live.session.read_unconfirmed(&register).await }
        })
        .await
    }

    /// Writes a register, if the write's conditions are met.
    ///
    /// # Errors
    /// The same errors as [`KeyHandle::read_with_retry`], and `Indeterminate` after a lost reply.
    /// With `DriverGone`, the outcome is also unknown. With any other error, the write was not
    /// applied.
    pub(crate) async fn write_register(
        &self,
        operation: &'static str,
        register: &KeyPath,
        write: RegisterWrite,
    ) -> Result<RegisterWriteOutcome, Error> {
        self.write_with_retry(operation, register, move |session, register| {
            let write = write.clone();
            async move { session.write(&register, write).await }
        })
        .await
    }

    /// Resends a write that is safe to repeat, then reads the register on the same session. The
    /// read is at least as new as the write's reply.
    ///
    /// # Errors
    /// The same errors as [`KeyHandle::write_register`].
    pub(crate) async fn retry_write(
        &self,
        operation: &'static str,
        register: &KeyPath,
        write: RegisterWrite,
    ) -> Result<(Option<RegisterWriteOutcome>, Option<VersionedValue>), Error> {
        self.write_with_retry(operation, register, move |session, register| {
            let write = write.clone();
            async move {
                let written = session.write(&register, write).await?;
                let value = session.read(&register).await?;
                Ok((Some(written), value))
            }
        })
        .await
    }

    /// Deletes a register, if it has `version`.
    ///
    /// # Errors
    /// The same errors as [`KeyHandle::write_register`].
    pub(crate) async fn delete_register(
        &self,
        operation: &'static str,
        register: &KeyPath,
        version: u64,
    ) -> Result<DeleteOutcome, Error> {
        self.write_with_retry(operation, register, move |session, register| async move {
            session.delete(&register, version).await
        })
        .await
    }

    /// Lists the next page of registers of the given kind. See
    /// [`Session::registers`](crate::backend::Session::registers).
    ///
    /// # Errors
    /// The same errors as [`KeyHandle::read_with_retry`].
    pub(crate) async fn list_registers_after(
        &self,
        operation: &'static str,
        kind: KeyKind,
        prefix: &str,
        after: &str,
        count: usize,
    ) -> Result<Vec<KeyPath>, Error> {
        let prefix = Arc::<str>::from(prefix);
        let after = Arc::<str>::from(after);
        self.read_with_retry(operation, move |live| {
            let prefix = prefix.clone();
            let after = after.clone();
            async move { live.session.registers(kind, &prefix, &after, count).await }
        })
        .await
    }

    /// Lists the non-empty queues of the given kind whose names start with `prefix`.
    ///
    /// # Errors
    /// The same errors as [`KeyHandle::read_with_retry`].
    pub(crate) async fn list_queues(
        &self,
        operation: &'static str,
        kind: KeyKind,
        prefix: &str,
    ) -> Result<Vec<KeyPath>, Error> {
        let start = Arc::<str>::from(KeyPath::segment_prefix(kind, prefix));
        let listed = self.read_with_retry(operation, move |live| {
            let start = start.clone();
            async move { live.session.queues(kind, &start).await }
        });

        let paths = listed.await?;
        Ok(paths.into_iter().filter(|path| path.name().starts_with(prefix)).collect())
    }

    /// Lists the registers of the given kind whose names start with `prefix`, sorted by path. Each
    /// page has its own request timeout.
    ///
    /// # Errors
    /// The same errors as [`KeyHandle::read_with_retry`].
    pub(crate) async fn list_registers(
        &self,
        operation: &'static str,
        kind: KeyKind,
        prefix: &str,
    ) -> Result<Vec<KeyPath>, Error> {
        const PAGE_SIZE: usize = 1000;

        let mut found = Vec::new();
        let start = KeyPath::segment_prefix(kind, prefix);
        let mut after = String::new();
        loop {
            let page = self.list_registers_after(operation, kind, &start, &after, PAGE_SIZE).await?;
            let next = match page.last() {
                Some(last) if page.len() >= PAGE_SIZE => Some(last.last_segment().to_owned()),
                _ => None,
            };

            found.extend(page.into_iter().filter(|path| path.name().starts_with(prefix)));
            let Some(next) = next else { return Ok(found) };
            after = next;
        }
    }
}
