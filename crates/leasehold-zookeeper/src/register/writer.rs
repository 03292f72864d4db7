//! Writing to a register.
//!
//! # Implementation
//!
//! A guarded write requires the holder's node to exist. A transaction can check a node's name but
//! not its creation zxid. The name is enough, for these reasons:
//!
//! 1. The name contains the attempt and the mode. A mode change replaces the node.
//! 2. The order is compared before the transaction. It comes from the attempt table for the
//!    session's own entries, and from the server for any others.
//! 3. A name can repeat, because a new directory starts its sequence at zero. However, a delayed
//!    create request is never applied after the enqueue has returned the order
//!    ([`attempts`](crate::connection::attempts)), and the engine never enqueues an attempt again
//!    once it is placed. The node therefore can't be recreated between the comparison and the
//!    transaction.

use leasehold_core::backend::{
    AttemptId, AttemptIds, BackendError, BackendErrorKind, HeldEntry, RegisterWrite, RegisterWriteOutcome,
};
use zookeeper_client::{Acls, CreateMode, Error, MultiWriteError, MultiWriteResult, MultiWriter};

use super::Registers;
use super::layout::RegisterNode;
use super::stamp::Stamp;
use crate::client::transaction::{ANY_VERSION, commit, incomplete_response_error};
use crate::connection::Request;
use crate::connection::attempts::CreateStatus;
use crate::layout::Directory;
use crate::layout::listing::order;

/// The index of the operation that checks the holder's node in a guarded write.
const HOLDER_CHECK_INDEX: usize = 0;

/// The operation to try, depending on the expected state of the node.
#[derive(Clone, Copy)]
enum WriteMode {
    Create { marker: AttemptId },
    Set { expected: Option<Stamp> },
}

impl WriteMode {
    fn create() -> Result<Self, BackendError> {
        let ids = AttemptIds::new().map_err(|error| {
            BackendError::new(BackendErrorKind::Unavailable, format!("naming a new register: {error}"))
        })?;
        Ok(Self::Create { marker: ids.next() })
    }

    /// Returns the stamp of the write, from the results of its transaction.
    fn stamp(self, results: &[MultiWriteResult]) -> Result<Stamp, Error> {
        let Some(MultiWriteResult::SetData { stat }) = results.last() else {
            return Err(incomplete_response_error());
        };

        match self {
            // This stat describes the marker, so its data version doesn't apply to the register.
            Self::Create { marker } => Ok(Stamp { data_version: 0, ..Stamp::new(Some(marker), stat) }),
            Self::Set { expected: Some(expected) } => Ok(Stamp::new(expected.marker, stat)),
            Self::Set { expected: None } => Ok(Stamp::new(None, stat)),
        }
    }
}

/// The outcome of a single write attempt.
enum WriteTxnOutcome {
    Written { version: u64 },
    NotHeld,
    Absent,
    Exists,
    VersionDiffers,
}

pub(super) struct RegisterWriter<'a> {
    pub(super) registers: &'a Registers,
    pub(super) request: &'a Request<'a>,
    pub(super) node: RegisterNode,
    pub(super) write: &'a RegisterWrite,
}

impl RegisterWriter<'_> {
    pub(super) async fn run(&self) -> Result<RegisterWriteOutcome, BackendError> {
        let mut mode = match self.write.if_version {
            Some(0) => WriteMode::create()?,
            Some(version) => match self.registers.stamp_of(self.request, &self.node.path, version).await? {
                None => return self.version_mismatch_outcome().await,
                expected => WriteMode::Set { expected },
            },
            None => WriteMode::Set { expected: None },
        };

        let mut stale_path = None;
        loop {
            let holder = match &self.write.if_held {
                None => None,
                Some(held) => match self.find_entry(held, stale_path.clone()).await? {
                    None => return Ok(RegisterWriteOutcome::NotHeld),
                    found => found,
                },
            };

            match self.try_write(mode, holder.as_deref()).await? {
                WriteTxnOutcome::Written { version } => return Ok(RegisterWriteOutcome::Written { version }),
                // The entry was deleted, or replaced by a mode change.
                WriteTxnOutcome::NotHeld => stale_path = holder,
                WriteTxnOutcome::VersionDiffers => return Ok(RegisterWriteOutcome::VersionDiffers),
                WriteTxnOutcome::Exists if self.write.if_version.is_some() => {
                    return Ok(RegisterWriteOutcome::VersionDiffers);
                }
                WriteTxnOutcome::Exists => mode = WriteMode::Set { expected: None },
                WriteTxnOutcome::Absent => match mode {
                    WriteMode::Set { expected: Some(_) } => return Ok(RegisterWriteOutcome::VersionDiffers),
                    WriteMode::Set { expected: None } => mode = WriteMode::create()?,
                    WriteMode::Create { .. } => {
                        self.request.create_parents(&self.node.path).await?;
                    }
                },
            }
        }
    }

    /// Returns the outcome of a version mismatch, which is `NotHeld` if the `if_held` condition
    /// fails too.
    async fn version_mismatch_outcome(&self) -> Result<RegisterWriteOutcome, BackendError> {
        let Some(held) = &self.write.if_held else { return Ok(RegisterWriteOutcome::VersionDiffers) };

        match self.listed_entry(held, None).await? {
            Some(_) => Ok(RegisterWriteOutcome::VersionDiffers),
            None => Ok(RegisterWriteOutcome::NotHeld),
        }
    }

    /// Returns the last known path of a node that matches `held`, but never `stale_path`.
    async fn find_entry(
        &self,
        held: &HeldEntry,
        stale_path: Option<String>,
    ) -> Result<Option<String>, BackendError> {
        let status = self.registers.connection.attempts.status(held.attempt);
        if stale_path.is_none()
            && let Some(CreateStatus::Created { name, order }) = status
            && held.matches(order, name.mode)
        {
            return Ok(Some(Directory::of(&held.queue).path_of(&name)));
        }

        // The attempt table won't know about a mode change whose reply was lost.
        self.listed_entry(held, stale_path).await
    }

    /// Works like `find_entry`, but always asks the server.
    async fn listed_entry(
        &self,
        held: &HeldEntry,
        mut stale_path: Option<String>,
    ) -> Result<Option<String>, BackendError> {
        let client = self.request.client();
        let directory = Directory::of(&held.queue);
        loop {
            let children = match client.list_children(&directory.path).await {
                Err(Error::NoNode) => return Ok(None),
                children => children.map_err(|error| self.request.read_error(error))?,
            };

            let mut names = children.iter().filter_map(|child| directory.layout.parse_entry(child));
            let Some(name) = names.find(|name| name.attempt == held.attempt) else { return Ok(None) };
            let path = directory.path_of(&name);

            // Only a server that has diverged from the leader keeps listing a deleted node, and the
            // tests can't make one diverge on demand.
            if stale_path.as_ref() == Some(&path) {
                return Ok(None);
            }

            match self.request.read(client.check_stat(&path)).await? {
                Some(stat) if held.matches(order(&name, stat.czxid), name.mode) => return Ok(Some(path)),
                Some(_) => return Ok(None),
                // The entry was deleted, or replaced by a mode change.
                None => stale_path = Some(path),
            }
        }
    }

    async fn try_write(
        &self,
        mode: WriteMode,
        holder: Option<&str>,
    ) -> Result<WriteTxnOutcome, BackendError> {
        let committed = commit(self.request.client(), |writer| {
            if let Some(holder) = holder {
                writer.add_check_version(holder, ANY_VERSION)?;
            }
            self.add_operations(writer, mode)
        });

        let mut has_holder_check_failed = false;
        let written = self.request.write(async {
            let reply = committed.await;
            if let Err(MultiWriteError::OperationFailed { index, .. }) = reply {
                has_holder_check_failed = holder.is_some() && index == HOLDER_CHECK_INDEX;
            }
            mode.stamp(&reply?)
        });

        match written.await {
            Ok(stamp) => {
                self.registers.stamps.insert(&self.node.path, stamp);
                Ok(WriteTxnOutcome::Written { version: stamp.version })
            }
            Err(Error::NoNode) if has_holder_check_failed => Ok(WriteTxnOutcome::NotHeld),
            Err(Error::NoNode) => Ok(WriteTxnOutcome::Absent),
            Err(Error::NodeExists) => Ok(WriteTxnOutcome::Exists),
            Err(Error::BadVersion) => Ok(WriteTxnOutcome::VersionDiffers),
            Err(error) => Err(self.request.write_error(error)),
        }
    }

    /// Adds the write to a transaction. The last operation returns the transaction's zxid.
    fn add_operations(&self, writer: &mut MultiWriter<'_>, mode: WriteMode) -> Result<(), Error> {
        let connection = &self.registers.connection;
        let path = &self.node.path;
        let value = &self.write.value;

        match mode {
            WriteMode::Create { marker } => {
                let acl = connection.acl.for_register(path);
                let marker = self.node.marker_path(marker);
                writer.add_create(path, value, &CreateMode::Persistent.with_acls(Acls::new(&acl)))?;
                writer.add_create(&marker, &[], &connection.create_options(CreateMode::Persistent))?;
                // Many servers don't return a zxid for a node created in a transaction
                // (ZOOKEEPER-4026).
                writer.add_set_data(&marker, &[], None)
            }
            WriteMode::Set { expected: Some(expected) } => {
                if let Some(marker) = expected.marker {
                    writer.add_check_version(&self.node.marker_path(marker), ANY_VERSION)?;
                }
                writer.add_set_data(path, value, Some(expected.data_version))
            }
            WriteMode::Set { expected: None } => writer.add_set_data(path, value, None),
        }
    }
}
