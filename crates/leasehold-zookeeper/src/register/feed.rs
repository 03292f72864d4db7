//! Follows the registers under a prefix.
//!
//! # Implementation
//!
//! 1. We add a [`DirectoryWatch`], [list the directory](super::shared_listings) and read the
//!    registers. An event only marks its register as *dirty*, and the dirty registers are read
//!    together. One read follows another on a single client, so no register goes back in time.
//! 2. A regular *check* compares the names if the directory's `pzxid` has moved. Nothing sums up
//!    the children's versions, so another compares a [slice](CHECK_BUDGET) of those, in rotation.
//!    That one has its own timer, since all streams at once would hold up the session's requests.
//! 3. The server sends an event before any reply that shows the change. If a check finds a
//!    difference in a register that isn't dirty afterwards, we have therefore missed its event.
//! 4. After a missed event or a disconnection, we return, and the engine starts over.
//! 5. Only reads are sent, and dropping the future removes the watch.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::ops::Bound::{Excluded, Unbounded};

use futures::FutureExt;
use futures::future::join_all;
use leasehold_core::backend::{
    BackendError, Followed, KeyPath, Namespace, RegisterRead, RegisterReport, ReportRegisters, Session,
    check_interval, collect_yielding, poll_registers, read_registers,
};
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, sleep_until};
use zookeeper_client::{Error, Stat};

use super::Registers;
use super::directory_watch::DirectoryWatch;
use super::layout::{RegisterNode, kind_directory};
use crate::connection::Request;
use crate::connection::polled_nodes::MAX_VALUE_BYTES;
use crate::layout::listing::as_unsigned;

const WHAT: &str = "reading registers";

/// The number of small registers that a check compares, which share a request.
const CHECK_BUDGET: usize = 256;

/// How many small registers a large one counts as. It needs its own request to leave out the value.
const LARGE_COST: usize = 16;

/// The registers of one kind whose last segment starts with a prefix.
pub(crate) struct FollowedNames<'a> {
    registers: &'a Registers,
    namespace: &'a Namespace,
    followed: Followed<'a>,
    directory: String,
}

impl<'a> FollowedNames<'a> {
    pub(crate) fn new(registers: &'a Registers, namespace: &'a Namespace, followed: Followed<'a>) -> Self {
        let directory = kind_directory(namespace.as_str(), followed.kind.segment());
        Self { registers, namespace, followed, directory }
    }

    pub(crate) async fn follow(
        self,
        session: &dyn Session,
        report: ReportRegisters<'_>,
    ) -> Result<(), BackendError> {
        let connection = &*self.registers.connection;
        let watch = if self.followed.wants_changes {
            DirectoryWatch::open(connection, &self.directory).await?
        } else {
            None
        };
        let Some(watch) = watch else { return poll_registers(session, self.followed, report).await };

        let listing = {
            let request = connection.request(WHAT)?;
            request.run(request.current(self.list(&request))).await?
        };
        let mut feed = Feed {
            names: self,
            session,
            watch,
            known: BTreeMap::new(),
            dirty: listing.registers,
            listed_zxid: listing.zxid,
            last_checked: None,
        };
        feed.run(report).await
    }

    /// Returns `None` for a marker, a foreign node or a register outside the prefix.
    fn register_named(&self, child: &str) -> Option<KeyPath> {
        if !child.starts_with(self.followed.prefix) {
            return None;
        }
        KeyPath::from_listing(self.namespace, self.followed.kind, child)
    }

    fn register_at(&self, node: &str) -> Option<KeyPath> {
        self.register_named(node.strip_prefix(&self.directory)?.strip_prefix('/')?)
    }

    async fn list(&self, request: &Request<'_>) -> Result<Listing, BackendError> {
        let names = self.registers.listings.list(request, &self.directory).await?;

        let mut registers = BTreeSet::new();
        for name in names.starting_with(self.followed.prefix) {
            registers.extend(self.register_named(name));
            consume_budget().await;
        }
        Ok(Listing { registers, zxid: names.zxid })
    }
}

struct Listing {
    registers: BTreeSet<KeyPath>,
    /// The directory's `pzxid`, or 0 if it doesn't exist.
    zxid: i64,
}

/// What the last read of an existing register returned.
#[derive(Clone, Copy)]
enum Known {
    Small { version: u64 },
    Large { version: u64 },
    Denied,
}

impl Known {
    /// Returns `None` if the register doesn't exist.
    fn of((_, read): &RegisterRead) -> Option<Self> {
        match read {
            Ok(None) => None,
            Ok(Some(content)) if content.value.len() > MAX_VALUE_BYTES => {
                Some(Self::Large { version: content.version })
            }
            Ok(Some(content)) => Some(Self::Small { version: content.version }),
            Err(_) => Some(Self::Denied),
        }
    }

    fn is_large(self) -> bool {
        matches!(self, Self::Large { .. })
    }

    fn matches(self, stat: Result<Stat, Error>) -> Result<bool, Error> {
        match (self, stat) {
            (Self::Small { version } | Self::Large { version }, Ok(stat)) => {
                Ok(version == as_unsigned(stat.mzxid))
            }
            (Self::Denied, Err(Error::NoAuth)) => Ok(true),
            (_, Ok(_) | Err(Error::NoAuth | Error::NoNode)) => Ok(false),
            (_, Err(error)) => Err(error),
        }
    }
}

struct Feed<'a> {
    names: FollowedNames<'a>,
    session: &'a dyn Session,
    watch: DirectoryWatch,
    known: BTreeMap<KeyPath, Known>,
    dirty: BTreeSet<KeyPath>,
    listed_zxid: i64,
    /// Where the last check's slice ended, unless it reached the end.
    last_checked: Option<KeyPath>,
}

impl Feed<'_> {
    async fn run(&mut self, report: ReportRegisters<'_>) -> Result<(), BackendError> {
        report(RegisterReport::All(self.read_dirty().await?));

        let interval = check_interval(self.session.ttl(), 0);
        let Registers { connection, listings, .. } = self.names.registers;
        let mut names_due = listings.next_check(interval);
        let mut versions_due = Instant::now() + interval;
        loop {
            let mut differing = Vec::new();
            tokio::select! {
                biased;
                () = sleep_until(names_due) => {
                    let request = connection.request(WHAT)?;
                    differing = request.run(self.check_names(&request)).await?;
                    names_due = listings.next_check(interval);
                }
                () = sleep_until(versions_due) => {
                    let request = connection.request(WHAT)?;
                    differing = request.run(self.check_versions(&request)).await?;
                    versions_due = Instant::now() + interval;
                }
                event = self.watch.next() => {
                    let Some(node) = event else { return Ok(()) };
                    self.dirty.extend(self.names.register_at(&node));
                }
            }

            while let Some(event) = self.watch.next().now_or_never() {
                let Some(node) = event else { return Ok(()) };
                self.dirty.extend(self.names.register_at(&node));
            }
            if differing.iter().any(|register| !self.dirty.contains(register)) {
                return Ok(());
            }

            if !self.dirty.is_empty() {
                report(RegisterReport::Partial(self.read_dirty().await?));
            }
        }
    }

    async fn read_dirty(&mut self) -> Result<Vec<RegisterRead>, BackendError> {
        let reads = read_registers(self.session, mem::take(&mut self.dirty)).await?;
        for read in &reads {
            let (register, _) = read;
            match Known::of(read) {
                Some(known) => self.known.insert(register.clone(), known),
                None => self.known.remove(register),
            };
            consume_budget().await;
        }
        Ok(reads)
    }

    /// Returns the registers that were created or deleted since we last read them.
    async fn check_names(&mut self, request: &Request<'_>) -> Result<Vec<KeyPath>, BackendError> {
        let stat = request.read(request.client().check_stat(&self.names.directory)).await?;
        if stat.map_or(0, |stat| stat.pzxid) == self.listed_zxid {
            return Ok(Vec::new());
        }

        let Listing { mut registers, zxid } = self.names.list(request).await?;
        self.listed_zxid = zxid;

        // What remains are the registers that are either listed or known, but not both.
        for register in self.known.keys() {
            if !registers.remove(register) {
                registers.insert(register.clone());
            }
            consume_budget().await;
        }
        Ok(collect_yielding(registers).await)
    }

    /// Returns the registers in the next slice that differ from what we last read.
    async fn check_versions(&mut self, request: &Request<'_>) -> Result<Vec<KeyPath>, BackendError> {
        let (large, small): (Vec<_>, Vec<_>) =
            self.next_slice().into_iter().partition(|(_, known)| known.is_large());
        let node_of = |(register, _): &(KeyPath, Known)| RegisterNode::of(register).path;

        let small_nodes: Vec<_> = small.iter().map(node_of).collect();
        let mut stats = request.read_stats(&small_nodes).await?;
        let large_reads = large.iter().map(|known| request.client().check_stat(&node_of(known)));
        let large_stats = request.reply(join_all(large_reads)).await;
        stats.extend(large_stats.into_iter().map(|stat| stat?.ok_or(Error::NoNode)));

        let mut differing = Vec::new();
        for ((register, known), stat) in small.into_iter().chain(large).zip(stats) {
            let is_unchanged = known.matches(stat).map_err(|error| request.read_error(error))?;
            if !is_unchanged {
                differing.push(register);
            }
        }
        Ok(differing)
    }

    /// Moves on to the registers whose versions the next check compares.
    fn next_slice(&mut self) -> Vec<(KeyPath, Known)> {
        let start = self.last_checked.take().map_or(Unbounded, Excluded);

        let mut slice: Vec<(KeyPath, Known)> = Vec::new();
        let mut cost = 0;
        for (register, known) in self.known.range((start, Unbounded)) {
            if cost >= CHECK_BUDGET {
                self.last_checked = slice.last().map(|(last, _)| last.clone());
                break;
            }
            cost += if known.is_large() { LARGE_COST } else { 1 };
            slice.push((register.clone(), *known));
        }
        slice
    }
}
