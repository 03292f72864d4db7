//! The election.
//!
//! # Implementation
//!
//! 1. The election uses the mutex's rule: the first entry leads, and each candidate waits for its
//!    predecessor.
//! 2. In addition, entries have public values. [`watch`] reads and watches them, and
//!    [`leadership`] changes the leader's value. [`lead`] is the loop of campaigning and working.
//! 3. Handles own nothing at the service. All writes run in driver tasks: acquisitions
//!    ([`crate::engine::acquisition`], which also handles dropped campaigns) and holds
//!    ([`crate::engine::hold_task`]).
//! 4. The coordinator knows its own leaderships by path, so [`local`] answers for every handle.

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
/// ```
/// # use std::time::Duration;
/// # use leasehold_core::{CancellationToken, Coordinator, Error, FencingToken};
/// # async fn send_outbox(_: FencingToken) -> std::io::Result<()> { Ok(()) }
/// # async fn example(coordinator: Coordinator, shutdown: CancellationToken) -> Result<(), Error> {
/// // Every replica makes this call. After an error or a loss, the next candidate leads.
/// coordinator.election("outbox").lead(shutdown.cancelled(), async |held| {
///     loop {
///         send_outbox(held.fencing_token()).await?;
///         held.unless_stopped(tokio::time::sleep(Duration::from_secs(1))).await?;
///     }
/// }).await?;
/// # Ok(()) }
/// ```
///
/// Candidates queue in the order in which the service received their requests. The first candidate
/// leads until it releases the leadership or its session ends. Each candidate publishes a value,
/// such as its address. Any client can read the leader's value with [`Election::leader`] or watch
/// the value with [`Election::watch`].
///
/// [`Election::lead`] runs work while this process leads. [`Election::is_leader`] tells any task
/// whether this process leads.
///
/// An `Election` is a name and a [`Coordinator`]. Creating it performs no I/O, and clones are
/// cheap. Each campaign is a separate candidacy, so two tasks exclude each other like two machines.
///
/// For a single term without a loop, use [`Election::campaign`]:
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
/// At any time, at most one candidate considers itself the leader by its local deadline
/// ([`Held::is_held`](crate::Held::is_held)), subject to the backend's
/// [capabilities](crate::backend::Capabilities). Watchers may lag: they can see a former leader, or
/// not yet see the new leader. A [forced release](crate::admin::Admin::force_release) is an
/// exception: a disconnected leader considers itself the leader until its deadline.
///
/// *Code* can keep running after its leadership has ended. Send the [fencing
/// token](crate::FencingToken) with each write, and make the resource reject lower tokens.
#[derive(Clone)]
pub struct Election {
    key: Arc<KeyHandle>,
    value: Bytes,
    grace: Duration,
}

impl Coordinator {
    /// Returns a handle to the election `name`. Performs no I/O; an invalid name is reported on
    /// first use.
    pub fn election(&self, name: impl AsRef<str>) -> Election {
        Election::from_key(KeyHandle::new(self.clone(), KeyKind::Election, name.as_ref()))
    }
}

impl ForeignPath {
    /// Returns the election at this path. A candidate's value is the entry's whole value, as the
    /// other client expects.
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

    /// Returns the name as given.
    pub fn name(&self) -> &str {
        self.key.name()
    }

    /// Sets the value that each campaign of this handle publishes, also in [`Election::lead`]. The
    /// default is empty.
    #[must_use]
    pub fn value(mut self, value: impl IntoValue) -> Self {
        self.value = value.into_value();
        self
    }

    /// Campaigns with the handle's [value](Election::value), and waits without a timeout until
    /// elected.
    ///
    /// Before the election, the value is visible among the [candidates](Election::candidates). If a
    /// *waiter* loses its session, it rejoins the end of the queue with a new session.
    ///
    /// # Errors
    /// - [`InvalidName`](crate::ErrorKind::InvalidName).
    /// - [`Closed`](crate::ErrorKind::Closed) if the coordinator is shut down, even during the
    ///   wait.
    /// - [`TooLarge`](crate::ErrorKind::TooLarge) if the value exceeds the service's limit.
    ///   Encoding can triple its size.
    /// - [`Unauthenticated`](crate::ErrorKind::Unauthenticated),
    ///   [`PermissionDenied`](crate::ErrorKind::PermissionDenied), … if the service refuses
    ///   permanently.
    ///
    /// No error leaves a candidacy behind. While the service is unreachable, the call keeps
    /// waiting.
    ///
    /// # Cancel safety
    /// Dropping the future gives up the candidacy and its position in the queue. The entry is
    /// withdrawn in the background within about a round trip, at the latest when the session ends.
    /// This includes an entry created later by a request in flight.
    pub async fn campaign(&self) -> Result<Leadership, Error> {
        let options = self.candidacy("campaign", AcquireTimeout::Never);
        Ok(Leadership::new(self.key.acquire(options).await?))
    }

    /// Becomes the leader if there is no leader or candidate.
    ///
    /// Waits only for the service's reply, at most for the request timeout.
    ///
    /// # Errors
    /// - [`Busy`](crate::ErrorKind::Busy) if there is a leader or candidate.
    /// - [`Unavailable`](crate::ErrorKind::Unavailable) if the service did not reply within the
    ///   request timeout.
    /// - The errors of [`Election::campaign`].
    ///
    /// # Cancel safety
    /// Same as [`Election::campaign`].
    pub async fn try_campaign(&self) -> Result<Leadership, Error> {
        let options = self.candidacy("try_campaign", AcquireTimeout::Immediate);
        self.key.acquire(options).await.map(Leadership::new)
    }

    /// Campaigns for at most `timeout`, including the time for requests. A zero timeout acts like
    /// [`Election::try_campaign`].
    ///
    /// # Errors
    /// - [`Busy`](crate::ErrorKind::Busy) if a candidate is still ahead.
    /// - [`Unavailable`](crate::ErrorKind::Unavailable) if the service did not reply within
    ///   `timeout`.
    /// - The errors of [`Election::campaign`].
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
