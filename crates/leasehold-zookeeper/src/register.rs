//! Registers, stored as persistent nodes and versioned by their data version.
//!
//! A server serves reads from its local state, which may be stale. So each read is pipelined behind
//! a `sync`, and sees at least the synced state. A limit of ZooKeeper remains: a deposed leader
//! also replies to `sync` until it notices the new leader.
//!
//! # Guarded writes
//!
//! A transaction can require a node's name, but not its creation zxid. The name is enough:
//!
//! 1. The name contains the attempt and the mode. A mode change replaces the node.
//! 2. The order is compared before the transaction. The attempt table has the order of an own
//!    entry. For any other entry, the order is read from the server.
//! 3. A name can repeat, because a new directory starts its sequence at zero. But a delayed
//!    creation is never applied after the enqueue has returned the order
//!    ([`attempts`](crate::queue::attempts)), and the engine does not enqueue a placed attempt
//!    again. So the node is not created again between the comparison and the transaction.

use leasehold_core::{BackendError, HeldEntry, KeyPath, RegisterWrite, RegisterWriteOutcome, VersionedValue};
use zookeeper_client::{Acls, CreateMode, Error, MultiWriteResult};

use crate::backend::MAX_VALUE_BYTES;
use crate::connection::watches::{InitialState, NodeEvent, WatchKind};
use crate::connection::{Connection, Request, watch_retry};
use crate::queue::attempts::CreateStatus;
use crate::queue::enqueue::commit;
use crate::queue::layout::Directory;
use crate::queue::listing::order;
use crate::register_version;

pub(crate) async fn read(
    connection: &Connection,
    register: &KeyPath,
) -> Result<Option<VersionedValue>, BackendError> {
    let request = connection.request("reading a register")?;
    let path = format!("/{register}");
    request
        .run(async {
            let client = request.client();
            let (synced, data) = (client.sync(&path), client.get_data(&path));
            request.read(synced).await?;
            match data.await {
                Ok((value, stat)) => Ok(Some(VersionedValue {
                    value: value.into(),
                    version: register_version::from_data_version(stat.version),
                })),
                Err(Error::NoNode) => Ok(None),
                Err(error) => Err(request.read_error(error)),
            }
        })
        .await
}

pub(crate) async fn write(
    connection: &Connection,
    register: &KeyPath,
    write: RegisterWrite,
) -> Result<RegisterWriteOutcome, BackendError> {
    const WHAT: &str = "writing a register";
    BackendError::check_size(WHAT, &write.value, MAX_VALUE_BYTES)?;
    let request = connection.persistent_request(WHAT)?;
    let writer =
        RegisterWriter { connection, request: &request, path: format!("/{register}"), write: &write };
    request.run(writer.run()).await
}

pub(crate) async fn changed(
    connection: &Connection,
    register: &KeyPath,
    seen: u64,
) -> Result<(), BackendError> {
    let path = format!("/{register}");
    loop {
        let mut watch = watch_retry::register_watch(connection, WatchKind::Data, &path).await?;
        if matches!(watch.initial, InitialState::Absent) && seen == 0 {
            watch = watch_retry::register_watch(connection, WatchKind::Creation, &path).await?;
        }
        let now = match watch.initial {
            InitialState::Node { version, .. } => version,
            InitialState::Absent | InitialState::Children(_) => 0,
        };
        if now != seen {
            return Ok(());
        }
        if matches!(
            watch_retry::wait_fired(connection, watch).await?,
            NodeEvent::Deleted | NodeEvent::DeletedAfterReconnect
        ) && seen != 0
        {
            return Ok(());
        }
    }
}

/// The operation to try, depending on the expected state of the node.
#[derive(Clone, Copy)]
enum WriteMode {
    Create,
    Set { data_version: Option<i32> },
}

/// The outcome of a single try.
enum TryOutcome {
    Written { version: u64 },
    NotHeld,
    Absent,
    Exists,
    VersionDiffers,
}

struct RegisterWriter<'a> {
    connection: &'a Connection,
    request: &'a Request<'a>,
    path: String,
    write: &'a RegisterWrite,
}

impl RegisterWriter<'_> {
    async fn run(&self) -> Result<RegisterWriteOutcome, BackendError> {
        let mut mode = match self.write.if_version {
            Some(0) => WriteMode::Create,
            Some(expected) => match register_version::to_data_version(expected) {
                Some(data_version) => WriteMode::Set { data_version: Some(data_version) },
                None => return self.differs_unless_not_held().await,
            },
            None => WriteMode::Set { data_version: None },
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
                | (TryOutcome::Absent, WriteMode::Set { data_version: Some(_) }) => {
                    return Ok(RegisterWriteOutcome::VersionDiffers);
                }
                (TryOutcome::Exists, _) if self.write.if_version.is_some() => {
                    return Ok(RegisterWriteOutcome::VersionDiffers);
                }
                (TryOutcome::Exists, _) => mode = WriteMode::Set { data_version: None },
                (TryOutcome::Absent, WriteMode::Set { data_version: None }) => mode = WriteMode::Create,
                (TryOutcome::Absent, WriteMode::Create) => self.request.create_parents(&self.path).await?,
            }
        }
    }

    /// Returns the outcome for an impossible version, which depends only on `if_held`.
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
        match (self.connection.attempts.status(held.attempt), &stale_path) {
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
        let (client, directory) = (self.request.client(), Directory::of(&held.queue));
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
        let (outcome, at_check) = match holder {
            None => (self.write_unchecked(mode).await, false),
            Some(holder) => match self.write_if_held(mode, holder).await {
                Err((Some(0), error)) => (Err(error), true),
                Err((_, error)) => (Err(error), false),
                Ok(version) => (Ok(version), false),
            },
        };
        match outcome {
            Ok(version) => Ok(TryOutcome::Written { version }),
            Err(Error::NoNode) if at_check => Ok(TryOutcome::NotHeld),
            Err(Error::NoNode) => Ok(TryOutcome::Absent),
            Err(Error::NodeExists) => Ok(TryOutcome::Exists),
            Err(Error::BadVersion) => Ok(TryOutcome::VersionDiffers),
            Err(error) => Err(self.request.write_error(error)),
        }
    }

    async fn write_unchecked(&self, mode: WriteMode) -> Result<u64, Error> {
        let (client, value) = (self.request.client(), &self.write.value);
        match mode {
            WriteMode::Create => {
                let acl = self.connection.acl.for_register(&self.path);
                let options = CreateMode::Persistent.with_acls(Acls::new(&acl));
                self.request.write(client.create(&self.path, value, &options)).await?;
                Ok(register_version::from_data_version(0))
            }
            WriteMode::Set { data_version } => {
                let stat = self.request.write(client.set_data(&self.path, value, data_version)).await?;
                Ok(register_version::from_data_version(stat.version))
            }
        }
    }

    /// Writes in a transaction that requires the holder's node to exist. An error includes the
    /// index of the failed operation.
    async fn write_if_held(&self, mode: WriteMode, holder: &str) -> Result<u64, (Option<usize>, Error)> {
        let committed = commit(self.request.client(), |writer| {
            writer.add_check_version(holder, -1)?;
            match mode {
                WriteMode::Create => {
                    let options = self.connection.create_options(CreateMode::Persistent);
                    writer.add_create(&self.path, &self.write.value, &options)
                }
                WriteMode::Set { data_version } => {
                    writer.add_set_data(&self.path, &self.write.value, data_version)
                }
            }
        });
        let mut failed_at = None;
        let committed = async {
            committed.await.map_err(|(index, error)| {
                failed_at = index;
                error
            })
        };
        match self.request.write(committed).await {
            Ok(results) => match results.last() {
                Some(MultiWriteResult::SetData { stat }) => {
                    Ok(register_version::from_data_version(stat.version))
                }
                _ => Ok(register_version::from_data_version(0)),
            },
            Err(error) => Err((failed_at, error)),
        }
    }
}
