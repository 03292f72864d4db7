//! The election.
//!
//! # Implementation
//!
//! The rule is the mutex's: the first entry of the queue leads, and every candidate waits for the one next ahead. What an
//! election has beyond a mutex is that entries have values which others read: [`observe`] reads and follows them,
//! [`leadership`] changes the leader's own. [`lead`] is the loop around campaign and work.
//!
//! Handles own nothing at the service. All that has an effect there runs in tasks on the driver: acquisitions (see
//! [`crate::engine::acquisition`] for what happens when a campaign's future is dropped) and holds ([`crate::engine::hold_task`]).

mod lead;
mod leadership;
mod observe;

use std::fmt;
use std::time::Duration;

use bytes::Bytes;

pub use leadership::Leadership;
pub use observe::{Candidate, Leader, LeaderStream};

use crate::client::coordinator::{AcquireOptions, Coordinator, Resource};
use crate::client::foreign_path::ForeignPath;
use crate::contract::contenders::Mode;
use crate::contract::key_path::Kind;
use crate::contract::recipe::Recipe;
use crate::error::Error;
use crate::observability::stats::Stats;
use crate::rules::FifoRule;
use crate::util::acquire_timeout::AcquireTimeout;

/// A leader election.
///
/// Candidates stand in a queue in the order in which the service received them; the first leads until it resigns or its
/// session ends, and then the next does. Each candidate proclaims a value (its address, say), which everybody can read
/// with [`Election::leader`] or follow with [`Election::observe`], without being a candidate.
///
/// An `Election` is a name and a [`Coordinator`]; making one costs nothing and touches no service. Every campaign is a candidacy of its
/// own: two tasks that campaign in the same election exclude each other like two machines.
///
/// ```
/// # async fn example(coordinator: leasehold_core::Coordinator) -> Result<(), leasehold_core::Error> {
/// let election = coordinator.election("scheduler");
/// let leadership = election.campaign("10.0.0.7:4000").await?;
/// println!("leading under token {}", leadership.fencing_token());
/// leadership.proclaim("10.0.0.7:4001").await?;
/// let leader = election.leader().await?.expect("somebody leads");
/// assert_eq!(leader.value(), b"10.0.0.7:4001");
/// leadership.resign().await?;
/// # Ok(()) }
/// ```
///
/// # What it promises, and what it cannot
///
/// At most one believes that it leads at any time, by the local deadline ([`Held::is_held`](crate::Held::is_held)), as far as the
/// backend's [capabilities](crate::Capabilities) say. Observers may lag: who is seen to lead may have ceased to, and a new leader
/// may lead before it is seen. Nor can *code* be kept from running a little longer than its leadership; hand the
/// [fencing token](crate::FencingToken) to whatever the leader writes to, and let that reject lower ones.
#[derive(Clone)]
pub struct Election {
    resource: Resource,
    value: Bytes,
}

impl Coordinator {
    /// The election of that name. It costs nothing; a name that cannot be used is reported when it is used.
    pub fn election(&self, name: impl AsRef<str>) -> Election {
        Election::from_resource(Resource::new(self.clone(), Kind::Election, name.as_ref()))
    }
}

impl ForeignPath {
    /// The election of that path. What is proclaimed is the entry's value, as the other client has it.
    ///
    /// # Errors
    /// As [`ForeignPath::mutex`].
    pub fn election(&self) -> Result<Election, Error> {
        Ok(Election::from_resource(self.resource(Recipe::Election, None)?))
    }
}

impl Election {
    fn from_resource(resource: Resource) -> Self {
        Self { resource, value: Bytes::new() }
    }

    /// The name, as it was given.
    pub fn name(&self) -> &str {
        self.resource.name()
    }

    /// The same election, in which [`Election::lead`] through this handle proclaims `value`; empty if not set.
    #[must_use]
    pub fn proclaiming(mut self, value: impl Into<Bytes>) -> Self {
        self.value = value.into();
        self
    }

    /// Returns the outcomes of the candidacies through this handle and its clones, and how long they waited and led.
    pub fn stats(&self) -> Stats {
        self.resource.stats()
    }

    /// Stands for election with `value`, and waits as long as it takes to lead.
    ///
    /// Others see the value as soon as this candidate leads, and before that among the [candidates](Election::candidates). A
    /// session that is lost while waiting is replaced: the candidacy goes on at the queue's end.
    ///
    /// # Errors
    /// [`InvalidName`](crate::ErrorKind::InvalidName); [`Closed`](crate::ErrorKind::Closed) if the coordinator is shut down, also while
    /// waiting; [`TooLarge`](crate::ErrorKind::TooLarge) if the service does not take the value (its encoding is up to three times as long);
    /// [`Unauthenticated`](crate::ErrorKind::Unauthenticated), [`PermissionDenied`](crate::ErrorKind::PermissionDenied), … if the service
    /// refuses for good. None leaves a candidacy behind. While the service cannot be reached it waits on.
    ///
    /// # Cancel safety
    /// Dropping the future at any point withdraws the candidacy. An entry that exists by then, or that a request on its way
    /// creates later, is removed in the background within about a round trip, at the latest with the session. The place in
    /// the queue is lost.
    pub async fn campaign(&self, value: impl Into<Bytes>) -> Result<Leadership, Error> {
        let options = self.candidacy("campaign", value.into(), AcquireTimeout::Never);
        Ok(Leadership::new(self.resource.acquire_without_timeout(options).await?))
    }

    /// Leads if nobody leads or stands; `Ok(None)` if somebody does.
    ///
    /// It takes as long as the service's answer, at most the request time-out.
    ///
    /// # Errors
    /// As [`Election::campaign`], and [`Unavailable`](crate::ErrorKind::Unavailable) if the service did not answer within the request
    /// time-out.
    ///
    /// # Cancel safety
    /// As [`Election::campaign`].
    pub async fn try_campaign(&self, value: impl Into<Bytes>) -> Result<Option<Leadership>, Error> {
        let options = self.candidacy("try_campaign", value.into(), AcquireTimeout::Immediate);
        Ok(self.resource.acquire_within(options).await?.map(Leadership::new))
    }

    /// Stands for election for at most `timeout` in all, the service's answers included; `Ok(None)` if others led for that long.
    /// A zero timeout is [`Election::try_campaign`].
    ///
    /// # Errors
    /// As [`Election::campaign`], and [`Unavailable`](crate::ErrorKind::Unavailable) if the service did not answer within `timeout`.
    ///
    /// # Cancel safety
    /// As [`Election::campaign`].
    pub async fn try_campaign_for(
        &self,
        value: impl Into<Bytes>,
        timeout: Duration,
    ) -> Result<Option<Leadership>, Error> {
        let options = self.candidacy("try_campaign_for", value.into(), timeout.into());
        Ok(self.resource.acquire_within(options).await?.map(Leadership::new))
    }

    fn candidacy(&self, operation: &'static str, value: Bytes, timeout: AcquireTimeout) -> AcquireOptions {
        AcquireOptions {
            payload: value,
            ..AcquireOptions::new(operation, &FifoRule, Mode::Exclusive, timeout)
        }
    }
}

impl fmt::Debug for Election {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Election").field("name", &self.resource).finish_non_exhaustive()
    }
}
