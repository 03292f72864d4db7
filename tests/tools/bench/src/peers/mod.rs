//! The measured libraries.

mod cohort;
mod etcd_lock;
mod file_lock;
mod leasehold;
mod program;
mod rslock;
mod single_key;
mod sql_lock;
mod sql_transaction;
mod zookeeper_client;

use std::path::Path;
use std::time::Duration;

use async_trait::async_trait;

pub(crate) use self::cohort::OneCohort;
pub(crate) use self::etcd_lock::EtcdLock;
pub(crate) use self::file_lock::FileLock;
pub(crate) use self::leasehold::{HeldLocks, Leasehold, Variant};
pub(crate) use self::program::Program;
pub(crate) use self::rslock::Rslock;
pub(crate) use self::single_key::SingleKey;
pub(crate) use self::sql_lock::SqlLock;
pub(crate) use self::sql_transaction::SqlTransaction;
pub(crate) use self::zookeeper_client::{Release, ZooKeeperClient};
use crate::Failure;
use crate::measure::{ContentionResult, Cost};

/// A lock implementation connected to a server.
#[async_trait]
pub(crate) trait Peer: Send + Sync {
    fn name(&self) -> String;

    /// Returns the name of the peer to compare with, if not the service's floor.
    fn own_floor(&self) -> Option<&'static str> {
        None
    }

    /// Returns the Redis commands sent to lock and release, excluding commands inside scripts.
    fn commands(&self) -> &'static [&'static str] {
        &[]
    }

    /// Returns the peer's process ID, if in a separate process.
    fn pid(&self) -> Option<u32> {
        None
    }

    /// Returns `true` if the peer runs only handoffs between processes and takeovers.
    fn is_election(&self) -> bool {
        false
    }

    /// Returns `true` if the peer supports this number of contenders.
    fn contends(&self, _contenders: usize) -> bool {
        true
    }

    /// Returns `true` if many sessions still watch the lock for a while after a contention.
    fn lingers(&self) -> bool {
        false
    }

    /// Returns the command line of a process for a [takeover](crate::takeover), if supported.
    fn holder_command(&self) -> Option<Vec<String>> {
        None
    }

    /// Returns the command line of a holder that is restarted, with a `directory` for its use.
    fn restart_command(&self, _directory: &Path) -> Option<Vec<String>> {
        self.holder_command()
    }

    /// Measures `rounds` acquisitions and releases by a single client.
    async fn uncontended(&mut self, rounds: usize) -> Result<Cost, Failure>;

    /// Measures concurrent tasks that each acquire and release their own lock. Returns `None` if
    /// unsupported.
    async fn at_once(&mut self, _locks: usize) -> Result<Option<Cost>, Failure> {
        Ok(None)
    }

    /// Acquires and keeps this many locks. Returns `None` if unsupported.
    async fn hold(&mut self, _locks: usize) -> Result<Option<HeldLocks>, Failure> {
        Ok(None)
    }

    /// Lets members join or leave until the group has this size, and each member sees all others.
    /// Each member uses a [prepared](Self::prepare) connection. Returns `false` if unsupported.
    async fn resize_group(&mut self, _members: usize) -> Result<bool, Failure> {
        Ok(false)
    }

    /// Opens any missing connections for the contenders, and keeps them open.
    async fn prepare(&mut self, _contenders: usize) -> Result<(), Failure> {
        Ok(())
    }

    /// Closes the prepared connections, so that their renewals do not count for the next peer.
    async fn disconnect(&mut self) -> Result<(), Failure> {
        Ok(())
    }

    /// Lets the clients contend for a lock, by default with a connection each.
    async fn contend(&mut self, contenders: usize, time: Duration) -> Result<ContentionResult, Failure>;

    /// Acquires about this often, with and without contention, so that a JVM compiles its code.
    async fn warm_up(&mut self, acquisitions: usize) -> Result<(), Failure> {
        const ALONE: usize = 200;
        self.prepare(8).await?;
        let mut done = 0;
        while done < acquisitions as u64 {
            self.uncontended(ALONE).await?;
            done += ALONE as u64 + self.contend(8, Duration::from_secs(1)).await?.acquisitions;
        }
        Ok(())
    }
}
