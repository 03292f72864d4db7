//! The measured libraries.

mod advisory_lock;
mod etcd_lock;
mod file_lock;
mod leasehold;
mod library;
mod native;
mod program;
mod rslock;
mod single_key;
mod zookeeper_client;

use std::path::Path;
use std::time::Duration;

use async_trait::async_trait;

pub(crate) use self::library::{Client, Library, Release};
pub(crate) use self::native::Native;
pub(crate) use self::program::{Foreign, Program};
use crate::Failure;
use crate::contest::{Contest, Grant};
use crate::results::Work;

/// A lock implementation with its clients. Each client has its own connection and session.
#[async_trait(?Send)]
pub(crate) trait Peer {
    fn name(&self) -> &'static str;

    /// Returns the version of the running library. After a comma, its runtime may follow.
    fn version(&self) -> Option<String>;

    /// Returns the ID of the process that runs the clients.
    fn pid(&self) -> u32;

    fn supports(&self, work: Work) -> bool;

    /// Returns the command line of a process for a [takeover](crate::takeover). Only leasehold uses
    /// the `recovery_dir`.
    fn holder_command(&self, recovery_dir: Option<&Path>) -> Vec<String>;

    /// Opens or closes clients until there are this many.
    async fn connect(&mut self, clients: usize) -> Result<(), Failure>;

    /// Returns the time of `rounds` acquisitions and releases by the first client.
    async fn free(&mut self, rounds: usize) -> Result<Duration, Failure>;

    /// Returns the time of [`free`](Self::free) with a new name for each acquisition.
    async fn new_names(&mut self, rounds: usize) -> Result<Duration, Failure>;

    /// Returns the time for concurrent tasks of the first client to acquire and release a lock
    /// each. `new_percent` of the locks, spread evenly among the others, get a new name.
    async fn at_once(&mut self, locks: usize, new_percent: usize) -> Result<Duration, Failure>;

    /// Lets each task acquire once, and then again until `time` is over.
    async fn contend(&mut self, contest: Contest, time: Duration) -> Result<Vec<Grant>, Failure>;

    /// Lets clients join or leave until the group has this size, and each member sees all others.
    async fn resize_group(&mut self, members: usize) -> Result<(), Failure>;

    /// Acquires or releases locks until the clients together hold this many.
    async fn hold(&mut self, _locks: usize) -> Result<(), Failure> {
        Err(format!("{} holds no idle locks", self.name()).into())
    }
}
