//! Leader election.
//!
//! # Implementation
//!
//! 1. The election uses the mutex's rule: the first entry leads, and each candidate waits for its
//!    predecessor.
//! 2. Entries also have public values. [`watch`] reads and watches them, and [`leadership`] changes
//!    the leader's value. [`lead`] contains the loop that campaigns and runs the leader's task.
//! 3. Handles do not own anything on the service. All writes happen in driver tasks, either
//!    acquisitions ([`crate::engine::acquisition`], which also cleans up after dropped campaigns)
//!    or holds ([`crate::engine::hold_task`]).
//! 4. The coordinator tracks the elections it leads by path, which lets [`local`] answer for any
//!    handle.

mod lead;
mod leadership;
mod local;
mod watch;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

pub use leadership::Leadership;
pub use watch::{Candidate, LeaderStream};

use crate::client::coordinator::Coordinator;
use crate::client::foreign_path::ForeignPath;
use crate::client::key_handle::KeyHandle;
use crate::client::work_loop::DEFAULT_GRACE;
use crate::contract::contenders::Mode;
use crate::contract::key_path::KeyKind;
use crate::contract::recipe::Recipe;
use crate::engine::acquisition::AcquireOptions;
use crate::error::Error;
use crate::recipes::into_value::IntoValue;
use crate::rules::FifoRule;
use crate::util::acquire_timeout::AcquireTimeout;

/// A leader election.
///
/// Use an election when one of your replicas should run a background task and another should take
/// over if that replica fails.
///
/// ```
/// # use std::time::Duration;
/// # use leasehold_core::{CancellationToken, Coordinator, Error, FencingToken};
/// # async fn send_outbox(_: FencingToken) -> std::io::Result<()> { Ok(()) }
/// # async fn example(coordinator: Coordinator, shutdown: CancellationToken) -> Result<(), Error> {
/// // Every replica runs this. If the leader fails or loses leadership, the next one takes over.
/// coordinator.election("outbox").lead(shutdown.cancelled(), async |held| {
///     loop {
///         send_outbox(held.fencing_token()).await?;
///         held.unless_stopped(tokio::time::sleep(Duration::from_secs(1))).await?;
///     }
/// }).await?;
/// # Ok(()) }
/// ```
///
/// Candidates queue up in the order in which the service receives their requests. The first
/// candidate is the leader until it resigns or its session ends. Each candidate publishes a value,
/// such as its address. Any client can read the leader's value with [`Election::leader`] or follow
/// changes to it with [`Election::watch`].
///
/// [`Election::lead`] runs your closure while this process is the leader, and any task can check
/// for leadership with [`Election::is_leader`].
///
/// An `Election` is just a name and a [`Coordinator`], so creating one involves no I/O and cloning
/// it is cheap. Because each campaign is a separate candidacy, two tasks in the same process
/// compete for leadership just as two machines do.
///
/// To lead for just one term, use [`Election::campaign`]:
///
/// ```
/// # use leasehold_core::{Coordinator, Error};
/// # async fn example(coordinator: Coordinator) -> Result<(), Error> {
/// let election = coordinator.election("scheduler").value("10.0.0.7:4000");
/// let leadership = election.campaign().await?;
/// println!("leading under token {}", leadership.fencing_token());
/// leadership.set_value("10.0.0.7:4001").await?;
/// let leader = election.leader().await?.expect("there is a leader");
/// assert_eq!(leader.value(), "10.0.0.7:4001");
/// leadership.release().await?;
/// # Ok(()) }
/// ```
///
/// # Guarantees and limits
///
/// At most one candidate considers itself the leader at any time. A candidate stops considering
/// itself the leader once its local deadline has passed (see
/// [`Held::is_held`](crate::Held::is_held)). This guarantee is subject to the backend's
/// [capabilities](crate::backend::Capabilities). A [forced
/// release](crate::admin::Admin::force_release) is an exception, because a disconnected leader
/// still considers itself the leader until its deadline passes. Watchers can lag behind, so they
/// may still see a former leader or not yet see the new one.
///
/// Your *code* can keep running after the leadership has ended. To keep this kind of split brain
/// from doing damage, send the [fencing token](crate::FencingToken) with each write and have the
/// resource reject tokens lower than the highest it has seen.
#[doc(alias("LeaderLatch", "LeaderSelector"))]
#[derive(Clone)]
pub struct Election {
    key: Arc<KeyHandle>,
    value: Bytes,
    grace: Duration,
}

impl Coordinator {
    /// Returns a handle to the election called `name`.
    ///
    /// This does not contact the service. If the name is invalid, you get an error when you first
    /// use the handle.
    #[doc(alias = "NewElection")]
    pub fn election(&self, name: impl AsRef<str>) -> Election {
        Election::from_key(KeyHandle::new(self.clone(), KeyKind::Election, name.as_ref()))
    }
}

impl ForeignPath {
    /// Returns the election at this path.
    ///
    /// For compatibility with the other client library, each entry stores only the candidate's
    /// value.
    ///
    /// # Errors
    /// Same as [`ForeignPath::mutex`].
    pub fn election(&self) -> Result<Election, Error> {
        Ok(Election::from_key(self.key(Recipe::Election, None)?))
    }
}

impl Election {
    fn from_key(key: KeyHandle) -> Self {
        Self { key: Arc::new(key), value: Bytes::new(), grace: DEFAULT_GRACE }
    }

    /// Returns the name that this handle was created with.
    pub fn name(&self) -> &str {
        self.key.name()
    }

    /// Sets the value that this handle publishes whenever it campaigns, including in
    /// [`Election::lead`].
    ///
    /// The value is empty by default.
    #[must_use]
    pub fn value(mut self, value: impl IntoValue) -> Self {
        self.value = value.into_value();
        self
    }

    /// Campaigns for leadership, waiting as long as necessary.
    ///
    /// The call publishes this handle's [value](Election::value). While you wait, that value is
    /// visible in the list of [candidates](Election::candidates). A *waiter* that loses its session
    /// rejoins at the back of the queue under a new session.
    ///
    /// # Errors
    /// - [`InvalidName`](crate::ErrorKind::InvalidName) if the name is invalid.
    /// - [`Closed`](crate::ErrorKind::Closed) if the coordinator is shut down before or during the
    ///   call.
    /// - [`TooLarge`](crate::ErrorKind::TooLarge) if the value exceeds the service's limit.
    ///   The limit applies to the encoded value, which can be three times as large as the original.
    /// - [`Unauthenticated`](crate::ErrorKind::Unauthenticated),
    ///   [`PermissionDenied`](crate::ErrorKind::PermissionDenied) or a similar error if the service
    ///   rejects the request permanently.
    ///
    /// A failed call never leaves a candidacy behind. If the service is unreachable, the call keeps
    /// waiting.
    ///
    /// # Cancel safety
    /// If you drop the future, you give up your candidacy and your place in the queue. Your queue
    /// entry is removed in the background within about one round trip, or at the latest when the
    /// session ends. The entry is removed even if the request that creates it is still in flight.
    pub async fn campaign(&self) -> Result<Leadership, Error> {
        let options = self.candidacy("campaign", AcquireTimeout::Never);
        Ok(Leadership::new(self.key.acquire(options).await?))
    }

    /// Becomes the leader if there is currently no leader and no other candidate.
    ///
    /// This method waits only for the service's reply. It gives up when the request timeout
    /// expires.
    ///
    /// # Errors
    /// - [`Busy`](crate::ErrorKind::Busy) if there is already a leader or another candidate.
    /// - [`Unavailable`](crate::ErrorKind::Unavailable) if the service did not reply within the
    ///   request timeout.
    /// - Any error from [`Election::campaign`].
    ///
    /// # Cancel safety
    /// Same as [`Election::campaign`].
    pub async fn try_campaign(&self) -> Result<Leadership, Error> {
        let options = self.candidacy("try_campaign", AcquireTimeout::Immediate);
        self.key.acquire(options).await.map(Leadership::new)
    }

    /// Campaigns for leadership, giving up after `timeout`.
    ///
    /// The timeout includes the time spent on requests to the service. If `timeout` is zero, this
    /// behaves like [`Election::try_campaign`].
    ///
    /// If leasehold's driver thread is overloaded, the call can take up to twice its timeout.
    ///
    /// # Errors
    /// - [`Busy`](crate::ErrorKind::Busy) if there is still a candidate ahead of you when the
    ///   timeout expires.
    /// - [`Unavailable`](crate::ErrorKind::Unavailable) if the service did not reply within
    ///   `timeout`.
    /// - Any error from [`Election::campaign`].
    ///
    /// # Cancel safety
    /// Same as [`Election::campaign`].
    pub async fn try_campaign_for(&self, timeout: Duration) -> Result<Leadership, Error> {
        let options = self.candidacy("try_campaign_for", timeout.into());
        self.key.acquire(options).await.map(Leadership::new)
    }

    fn candidacy(&self, operation: &'static str, timeout: AcquireTimeout) -> AcquireOptions {
        AcquireOptions {
            payload: self.value.clone(),
            ..AcquireOptions::new(operation, &FifoRule, Mode::Exclusive, timeout)
        }
    }
}

impl fmt::Debug for Election {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Election").field("name", &self.key).finish_non_exhaustive()
    }
}
