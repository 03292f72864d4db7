//! The write of a register.
//!
//! # Implementation
//!
//! A guarded write requires the holder's node. A transaction can require a node's name, but not its
//! creation zxid. The name is enough:
//!
//! 1. The name contains the attempt and the mode. A mode change replaces the node.
//! 2. The order is compared before the transaction. The attempt table has the order of an own
//!    entry. For any other entry, the order is read from the server.
//! 3. A name can repeat, because a new directory starts its sequence at zero. But a delayed
//!    creation is never applied after the enqueue has returned the order
//!    ([`attempts`](crate::queue::attempts)), and the engine does not enqueue a placed attempt
//!    again. So the node is not created again between the comparison and the transaction.

use leasehold_core::backend::{
    AttemptId, AttemptIds, BackendError, BackendErrorKind, HeldEntry, RegisterWrite, RegisterWriteOutcome,
};
use zookeeper_client::{Acls, CreateMode, Error, MultiWriteResult, MultiWriter};

use super::Registers;
use super::layout::RegisterNode;
use super::stamp::Stamp;
use crate::connection::Request;
use crate::queue::attempts::CreateStatus;
use crate::queue::enqueue::{commit, incomplete_response_error};
use crate::queue::layout::Directory;
use crate::queue::listing::order;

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
}

/// The outcome of a single try.
enum TryOutcome {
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
                None => return self.differs_unless_not_held().await,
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
            match (self.try_write(mode, holder.as_deref()).await?, mode) {
                (TryOutcome::Written { version }, _) => return Ok(RegisterWriteOutcome::Written { version }),
                // The entry was deleted, or replaced by a mode change.
                (TryOutcome::NotHeld, _) => stale_path = holder,
                (TryOutcome::VersionDiffers, _)
                | (TryOutcome::Absent, WriteMode::Set { expected: Some(_) }) => {
                    return Ok(RegisterWriteOutcome::VersionDiffers);
                }
                (TryOutcome::Exists, _) if self.write.if_version.is_some() => {
                    return Ok(RegisterWriteOutcome::VersionDiffers);
                }
                (TryOutcome::Exists, _) => mode = WriteMode::Set { expected: None },
                (TryOutcome::Absent, WriteMode::Set { expected: None }) => mode = WriteMode::create()?,
                (TryOutcome::Absent, WriteMode::Create { .. }) => {
                    self.request.create_parents(&self.node.path, self.node.parent_mode).await?;
                }
            }
        }
    }

    /// Returns the outcome for a differing version, which depends only on `if_held`.
    async fn differs_unless_not_held(&self) -> Result<RegisterWriteOutcome, BackendError> {
        if let Some(held) = &self.write.if_held
            && self.listed_entry(held, None).await?.is_none()
        {
            return Ok(RegisterWriteOutcome::NotHeld);
        }
        Ok(RegisterWriteOutcome::VersionDiffers)
    }

    /// Returns the last known path of a node that matches `held`, but never `stale_path`.
    async fn find_entry(
        &self,
        held: &HeldEntry,
        stale_path: Option<String>,
    ) -> Result<Option<String>, BackendError> {
        match (self.registers.connection.attempts.status(held.attempt), &stale_path) {
            (Some(CreateStatus::Created { name, order }), None) if held.matches(order, name.mode) => {
                Ok(Some(Directory::of(&held.queue).path_of(&name)))
            }
            // The table misses a mode change if the reply was lost.
            _ => self.listed_entry(held, stale_path).await,
        }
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
            if stale_path.as_ref() == Some(&path) {
                return Ok(None);
            }
            match self.request.read(client.check_stat(&path)).await? {
                Some(stat) => return Ok(held.matches(order(&name, stat.czxid), name.mode).then_some(path)),
                // The entry was deleted, or replaced by a mode change.
                None => stale_path = Some(path),
            }
        }
    }

    async fn try_write(&self, mode: WriteMode, holder: Option<&str>) -> Result<TryOutcome, BackendError> {
        let committed = commit(self.request.client(), |writer| {
            if let Some(holder) = holder {
                writer.add_check_version(holder, -1)?;
            }
            self.add_operations(writer, mode)
        });
        let mut failed_at = None;
        let written = self.request.write(async {
            let results = committed.await.map_err(|(index, error)| {
                failed_at = index;
                error
            })?;
            match (results.last(), mode) {
                (Some(MultiWriteResult::SetData { stat }), WriteMode::Create { marker }) => {
                    Ok(Stamp { data_version: 0, ..Stamp::new(Some(marker), stat) })
                }
                (Some(MultiWriteResult::SetData { stat }), WriteMode::Set { expected }) => {
                    Ok(Stamp::new(expected.and_then(|expected| expected.marker), stat))
                }
                _ => Err(incomplete_response_error()),
            }
        });
        match written.await {
            Ok(stamp) => {
                self.registers.stamps.insert(&self.node.path, stamp);
                Ok(TryOutcome::Written { version: stamp.version })
            }
            Err(Error::NoNode) if holder.is_some() && failed_at == Some(0) => Ok(TryOutcome::NotHeld),
            Err(Error::NoNode) => Ok(TryOutcome::Absent),
            Err(Error::NodeExists) => Ok(TryOutcome::Exists),
            Err(Error::BadVersion) => Ok(TryOutcome::VersionDiffers),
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
                // Many servers return no zxid for a creation in a transaction (ZOOKEEPER-4026).
                writer.add_set_data(&marker, &[], None)
            }
            WriteMode::Set { expected } => {
                if let Some(marker) = expected.and_then(|expected| expected.marker) {
                    writer.add_check_version(&self.node.marker_path(marker), -1)?;
                }
                writer.add_set_data(path, value, expected.map(|expected| expected.data_version))
            }
        }
    }
}
