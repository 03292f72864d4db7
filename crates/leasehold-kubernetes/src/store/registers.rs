//! Registers, stored as one Lease each. A guarded write involves two Leases, but Kubernetes has no
//! transactions.
//!
//! # Implementation
//!
//! 1. The writer *stages* the value alongside the old value, by compare-and-set.
//! 2. The writer then reads the entry. Using a second compare-and-set, it commits the value if the
//!    entry still matches, and otherwise restores the old value and version.
//! 3. Before using a register, every operation finishes any staged write as in step 2, so a dropped
//!    or dead writer never blocks anyone.
//! 4. A deleted entry never matches again, so a commit proves that the entry existed when the write
//!    was staged. No session has read the register since then. The write therefore takes effect at
//!    the moment it was staged, and uses that revision as its version.
//! 5. Another session may finish the write first. If the entry still matches afterwards, that
//!    session must have committed it. Otherwise the register's version shows the outcome, unless
//!    the register has changed again since.

use leasehold_core::backend::RegisterWriteOutcome::{NotHeld, VersionDiffers, Written};
use leasehold_core::backend::{
    BackendErrorKind, HeldEntry, KeyKind, KeyPath, RegisterWrite, RegisterWriteOutcome, VersionedValue,
};

use super::session::LeaseSession;
use super::{after_write, without_effect};
use crate::Result;
use crate::connection::Call;
use crate::layout::{Layout, entry_name, rank, register_name};
use crate::lease::{Base64, Lease, Record, RegisterRecord, StagedWrite};

pub(super) const PAGE_SIZE: usize = 500;

/// The outcome of an attempt to finish a staged write.
enum FinishOutcome {
    /// The entry still matched, so the register has the new value.
    Committed,
    /// The entry no longer matched, so the register was restored to its previous state.
    Aborted,
    /// The Lease has changed since it was read, so this attempt had no effect.
    Conflict,
}

fn version_of(register: Option<&Lease>) -> u64 {
    register.map_or(0, Lease::version)
}

/// Returns the record stored in a register's Lease.
fn record_of<'a>(call: &Call<'_>, lease: &'a Lease) -> Result<&'a RegisterRecord> {
    if let Some(record) = lease.register_record() {
        return Ok(record);
    }

    let (kind, problem, remedy) = if lease.is_deleted {
        (BackendErrorKind::Unavailable, "is being deleted", "remove its finalizers")
    } else {
        (
            BackendErrorKind::Corrupt,
            "is damaged or was not created by leasehold",
            "undo the edit, or delete the Lease, which can let a completed job run again",
        )
    };
    Err(call.error(kind, &format!("the Lease {} {problem}", lease.name)).with_remedy(kind, remedy))
}

/// Returns the content of a register's Lease, as it was before any staged write.
pub(super) fn content_of(call: &Call<'_>, lease: Option<&Lease>) -> Result<Option<VersionedValue>> {
    let Some(lease) = lease else { return Ok(None) };
    let value = record_of(call, lease)?.value.clone();
    Ok(value.map(|Base64(value)| VersionedValue { value, version: lease.version() }))
}

impl LeaseSession {
    /// Reads a register, after finishing any staged write.
    pub(super) async fn read_register(&self, call: &Call<'_>, name: &str) -> Result<Option<Lease>> {
        loop {
            let Some(lease) = self.get(call, name).await? else { return Ok(None) };
            let record = record_of(call, &lease)?;
            let Some(staged) = &record.staged else { return Ok(Some(lease)) };
            self.finish(call, &lease, record, staged).await.map_err(without_effect)?;
        }
    }

    pub(super) async fn write(
        &self,
        call: &Call<'_>,
        register: &KeyPath,
        write: &RegisterWrite,
    ) -> Result<RegisterWriteOutcome> {
        let name = register_name(register);
        let value = Some(Base64(write.value.clone()));
        let record = Record::Register(RegisterRecord {
            path: register.to_string(),
            value,
            version: None,
            staged: None,
        });

        // Most writes don't need to read first.
        let mut written = if write.if_version == Some(0) {
            let body = self.layout.encode(&name, &record)?;
            self.put(call, None, body).await?
        } else {
            let patch = self.layout.encode_overwrite(&name, &record, write.if_version)?;
            let reply = call.patch(&name, &patch).await?;
            self.decode(reply)?
        };

        loop {
            if let Some(lease) = written
                && lease.record.is_some()
            {
                return Ok(Written { version: lease.revision });
            }

            let old = self.read_register(call, &name).await?;
            if write.if_version.is_some_and(|version| version != version_of(old.as_ref())) {
                return Ok(VersionDiffers);
            }

            let body = self.layout.encode(&name, &record)?;
            written = self.put(call, old.as_ref(), body).await?;
        }
    }

    pub(super) async fn write_if_held(
        &self,
        call: &Call<'_>,
        register: &KeyPath,
        write: &RegisterWrite,
        held: &HeldEntry,
    ) -> Result<RegisterWriteOutcome> {
        let name = register_name(register);
        let entry = entry_name(&held.queue, held.attempt);
        let staged =
            StagedWrite { value: Base64(write.value.clone()), entry, order: held.order, mode: held.mode };

        loop {
            let old = self.read_register(call, &name).await?;

            // Keeps a former holder from disturbing the register.
            let is_held = self.is_held(call, &staged).await?;
            if !is_held {
                return Ok(NotHeld);
            }
            if write.if_version.is_some_and(|version| version != version_of(old.as_ref())) {
                return Ok(VersionDiffers);
            }

            let record = RegisterRecord {
                path: register.to_string(),
                value: old.as_ref().and_then(|old| old.register_record()?.value.clone()),
                version: old.as_ref().map(Lease::version),
                staged: Some(staged.clone()),
            };
            let body = self.layout.encode(&name, &Record::Register(record.clone()))?;
            let Some(lease) = self.put(call, old.as_ref(), body).await? else { continue };

            return self.finish_own(call, &lease, &record, &staged).await.map_err(after_write);
        }
    }

    /// Finishes this session's staged write, or finds out how another session has finished it.
    async fn finish_own(
        &self,
        call: &Call<'_>,
        lease: &Lease,
        record: &RegisterRecord,
        staged: &StagedWrite,
    ) -> Result<RegisterWriteOutcome> {
        let written = Written { version: lease.revision };
        match self.finish(call, lease, record, staged).await? {
            FinishOutcome::Committed => return Ok(written),
            FinishOutcome::Aborted => return Ok(NotHeld),
            FinishOutcome::Conflict => {}
        }

        let current = self.read_register(call, &lease.name).await?;
        let version = version_of(current.as_ref());
        if Some(version) == record.version {
            return Ok(NotHeld);
        }
        if version == lease.revision {
            return Ok(written);
        }

        let is_still_held = self.is_held(call, staged).await?;
        if is_still_held {
            return Ok(written);
        }
        Err(call.error(BackendErrorKind::Indeterminate, "the lock was lost or released during the write"))
    }

    /// Commits a staged write if its entry still matches, and otherwise aborts it.
    async fn finish(
        &self,
        call: &Call<'_>,
        lease: &Lease,
        record: &RegisterRecord,
        staged: &StagedWrite,
    ) -> Result<FinishOutcome> {
        let is_held = self.is_held(call, staged).await?;
        let mut record = RegisterRecord { staged: None, ..record.clone() };
        if is_held {
            record.value = Some(staged.value.clone());
            record.version = Some(lease.revision);
        }

        let is_done = if record.value.is_some() {
            let body = self.layout.encode(&lease.name, &Record::Register(record))?;
            call.replace(lease, body).await?.is_some()
        } else {
            call.delete(lease).await?
        };

        if !is_done {
            Ok(FinishOutcome::Conflict)
        } else if is_held {
            Ok(FinishOutcome::Committed)
        } else {
            Ok(FinishOutcome::Aborted)
        }
    }

    async fn is_held(&self, call: &Call<'_>, staged: &StagedWrite) -> Result<bool> {
        let Some(lease) = self.get(call, &staged.entry).await? else { return Ok(false) };
        let Some(entry) = lease.contender() else { return Ok(false) };
        Ok(entry.position == staged.order && entry.mode.unmarked() == staged.mode.unmarked())
    }
}

/// Lists the first keys that follow `after`. Only hashed kinds arrive nearly sorted, so all other
/// kinds are read in full. `session` is used to finish staged writes that create a register.
pub(super) async fn list_keys(
    call: &Call<'_>,
    layout: &Layout,
    session: Option<&LeaseSession>,
    kind: KeyKind,
    after: &[u8],
    limit: usize,
) -> Result<Vec<Vec<u8>>> {
    let is_ranked = kind.is_hashed();
    // Leave room in the page for `after` itself, and for the key that shows that the last rank is
    // complete.
    let (min_rank, page_size) = if is_ranked { (rank(after), limit + 2) } else { (0, PAGE_SIZE) };
    let selector = layout.select_registers(kind, min_rank);
    let prefix = KeyPath::prefix(&layout.namespace, kind);

    let mut keys = Vec::<Vec<u8>>::new();
    let mut page = String::new();
    loop {
        let listing = call.list(&selector, page_size, &page).await?;
        for object in listing.objects {
            let lease = layout.decode(object)?;
            let Some(record) = lease.register_record() else { continue };
            let Some(key) = record.path.strip_prefix(&prefix) else { continue };
            if key.as_bytes() <= after {
                continue;
            }

            let mut exists = record.value.is_some();
            if !exists && let Some(session) = session {
                let finished = session.read_register(call, &lease.name).await?;
                exists = finished.is_some();
            }
            if exists {
                keys.push(key.into());
            }
        }

        page = listing.next_page;
        if page.is_empty() || (is_ranked && has_passed_last_rank(&keys, limit)) {
            keys.sort();
            keys.truncate(limit);
            return Ok(keys);
        }
    }
}

/// Returns `true` if `keys` contains a key with a higher rank than any of its first `limit` keys.
fn has_passed_last_rank(keys: &[Vec<u8>], limit: usize) -> bool {
    let Some(last_wanted) = keys.get(limit.saturating_sub(1)) else { return false };
    keys.last().is_some_and(|last| rank(last_wanted) < rank(last))
}
