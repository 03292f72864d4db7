//! Finds out whether a refused write was applied after all.
//!
//! A proxy that loses a reply may send the request again. The service then refuses the second copy
//! because it has applied the first, and the refusal is the only reply that we get.
//!
//! # Implementation
//!
//! 1. A refusal only proves that the write can't be applied *from now on*. Before we report it or
//!    write again, we look for the write's id in the [header](crate::client::register::record).
//! 2. The read has to be at least as recent as the refusal. An unconfirmed read is, unless the
//!    session was replaced in between, in which case the write may still appear to be pending.
//! 3. If the header no longer goes back far enough, we believe the refusal. That is the usual state
//!    of a contended register, so reporting an unknown outcome would make ordinary updates fail.
//! 4. If the read fails, the outcome is [`ErrorKind::Indeterminate`].

use crate::client::key_handle::KeyHandle;
use crate::client::register::record::{RegisterRecord, WriteId, WriteStatus};
use crate::error::{Error, ErrorKind};

/// What a register shows after a write was refused.
pub(super) enum AfterRefusal {
    /// An earlier copy of the write created this version.
    Applied { version: u64 },
    /// The register has no trace of the write. Contains its record, unless it is corrupt.
    NotApplied(Option<RegisterRecord>),
}

impl KeyHandle {
    /// Reads the register and looks for the refused write.
    ///
    /// # Errors
    /// [`ErrorKind::Indeterminate`] if the register can't be read.
    pub(super) async fn check_refusal(
        &self,
        operation: &'static str,
        refused: WriteId,
    ) -> Result<AfterRefusal, Error> {
        let has_fresh_reads = self.coordinator().capabilities().fresh_reads;
        let is_pending = |record: &RegisterRecord| record.write_status(refused) == WriteStatus::Pending;

        let mut record = self.read_record_unconfirmed(operation).await;
        if !has_fresh_reads && record.as_ref().is_ok_and(is_pending) {
            record = self.read_record(operation).await;
        }

        match record {
            Ok(record) => match record.write_status(refused) {
                WriteStatus::Applied { version } => Ok(AfterRefusal::Applied { version }),
                _ => Ok(AfterRefusal::NotApplied(Some(record))),
            },
            Err(error) if error.kind() == ErrorKind::Corrupt => Ok(AfterRefusal::NotApplied(None)),
            Err(error) => {
                let detail = "could not check whether a proxy had already delivered the refused write";
                Err(self.error(ErrorKind::Indeterminate, operation, detail).with_source(error))
            }
        }
    }
}
