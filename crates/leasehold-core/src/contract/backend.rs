//! The contract of a backend, and its capabilities.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;

use crate::contract::backend_error::{BackendError, BackendErrorKind};
use crate::contract::client_layout::ClientLayout;
use crate::contract::key_path::{KeyKind, Namespace};
use crate::contract::recipe::Recipe;
use crate::contract::server_report::ServerReport;
use crate::contract::session::Session;
use crate::util::environment::{Clock, RandomSource};

/// An adapter for a coordination service, which opens [`Session`]s.
///
/// # Contract
///
/// 1. The engine calls all methods of the backend, its sessions and its queues in the context of
///    the driver: the tokio runtime for the session's background tasks. The methods may use
///    `tokio::spawn`, and must assume nothing else about the caller.
/// 2. `open_session` returns within the connect timeout. If it fails or is dropped, it leaves only
///    the format version, and state that expires after a TTL.
/// 3. Every operation ends once the service has not answered it for the request timeout. An
///    operation of several requests may take longer in all. The result is done, certainly not
///    applied, or [`Indeterminate`](crate::backend::BackendErrorKind::Indeterminate). Only `wait`,
///    `register_changed` and the reloads wait longer. The engine limits the operations in flight.
/// 4. `Debug` output and errors never contain a secret.
/// 5. If different builds can reach the service, `open_session` ends with
///    [`check_format`](crate::backend::check_format).
///
/// # Wrapping a backend
///
/// `server_reports` and `open_read_only` have default implementations. A wrapper that forgets to
/// forward them still compiles, but loses its diagnostics and read-only connections. To catch this,
/// put `#[warn(clippy::missing_trait_methods)]` on the wrapper's `impl` block.
#[async_trait]
pub trait LockBackend: Send + Sync + std::fmt::Debug + 'static {
    /// Returns the backend's name for errors, such as `memory`, `etcd` or `zookeeper`.
    fn name(&self) -> &'static str;

    /// Returns the service's address without secrets, for errors and status.
    fn endpoint(&self) -> String;

    /// Returns the backend's guarantees and limits.
    fn capabilities(&self) -> Capabilities;

    /// Returns the clock for local deadlines.
    ///
    /// A backend for a real service returns [`Clock::system`]. A wrapper must return the clock of
    /// the backend it wraps, or a holder could miss its deadline in a test with paused time.
    fn clock(&self) -> Clock;

    /// Queries the servers for diagnostic reports within `limit`. See
    /// [`Coordinator::server_reports`](crate::Coordinator::server_reports).
    ///
    /// An unresponsive server gets a report with a finding. A backend without diagnostics returns
    /// an empty list.
    ///
    /// # Errors
    /// As [`LockBackend::open_session`].
    ///
    /// # Cancel safety
    /// Dropping the future changes nothing.
    async fn server_reports(&self, _limit: Duration) -> Result<Vec<ServerReport>, BackendError> {
        Ok(Vec::new())
    }

    /// Opens a session over a verified connection.
    ///
    /// # Errors
    /// `Unavailable` (no server replies), `Untrusted`, `Unauthenticated`, `PermissionDenied`,
    /// `InvalidConfig`, or `Unsupported` (the server is too old, or the format differs). A session
    /// that ends while opening may be reported as `SessionLost`, which the engine treats as
    /// `Unavailable`.
    ///
    /// # Cancel safety
    /// Any remaining state expires after a TTL (clause 2).
    async fn open_session(&self, options: SessionOptions) -> Result<Arc<dyn Session>, BackendError>;

    /// Opens a connection that changes nothing at the service. See
    /// [`read_only`](crate::backend::read_only).
    ///
    /// # Errors
    /// As [`LockBackend::open_session`]. The default is `Unsupported`.
    ///
    /// # Cancel safety
    /// Dropping the future changes nothing.
    async fn open_read_only(&self, _options: SessionOptions) -> Result<Arc<dyn Session>, BackendError> {
        let message = format!("the {} backend does not support read-only connections", self.name());
        Err(BackendError::new(BackendErrorKind::Unsupported, message))
    }
}

/// Returns 32 random hexadecimal digits, for an id that must never occur twice.
///
/// # Errors
/// [`Unavailable`](BackendErrorKind::Unavailable) if the operating system has no random numbers.
pub fn random_id() -> Result<String, BackendError> {
    let system = RandomSource::system();
    let unavailable = |error: std::io::Error| {
        BackendError::new(BackendErrorKind::Unavailable, "the system's random number generator failed")
            .with_source(error)
    };

    let high = system.next_u64().map_err(unavailable)?;
    let low = system.next_u64().map_err(unavailable)?;
    Ok(format!("{high:016x}{low:016x}"))
}

/// The default TTL of a session, unless the backend [names its own](Capabilities::default_ttl).
pub const DEFAULT_TTL: Duration = Duration::from_secs(15);

/// The longest TTL, connect timeout and request timeout: a year.
pub const MAX_SESSION_TIME: Duration = Duration::from_secs(366 * 24 * 3600);

/// The options for opening a session.
///
/// A coordinator passes durations above zero and up to [`MAX_SESSION_TIME`]. So a backend can add
/// them to the current time without a check for overflow.
#[derive(Debug, Clone)]
pub struct SessionOptions {
    /// The prefix of all keys that the session writes, except for entries in another client's
    /// [layout](crate::backend::ForeignQueueLayout).
    pub namespace: Namespace,
    /// The requested TTL. [`Session::ttl`] returns the granted TTL.
    pub ttl: Duration,
    /// The timeout for opening the session.
    pub connect_timeout: Duration,
    /// The timeout for each request to the service. The backend must enforce it, because the core
    /// does not cut off an operation that may need several requests.
    pub request_timeout: Duration,
    /// The clock for local deadlines.
    pub clock: Clock,
    /// `true` if child processes work under the session's locks. A backend that ends a session at
    /// the death of its process must then wait for the children too.
    pub include_children: bool,
}

#[async_trait]
#[warn(clippy::missing_trait_methods)]
impl<B: LockBackend + ?Sized> LockBackend for Arc<B> {
    fn name(&self) -> &'static str {
        (**self).name()
    }

    fn endpoint(&self) -> String {
        (**self).endpoint()
    }

    fn capabilities(&self) -> Capabilities {
        (**self).capabilities()
    }

    fn clock(&self) -> Clock {
        (**self).clock()
    }

    async fn server_reports(&self, limit: Duration) -> Result<Vec<ServerReport>, BackendError> {
        (**self).server_reports(limit).await
    }

    async fn open_session(&self, options: SessionOptions) -> Result<Arc<dyn Session>, BackendError> {
        (**self).open_session(options).await
    }

    async fn open_read_only(&self, options: SessionOptions) -> Result<Arc<dyn Session>, BackendError> {
        (**self).open_read_only(options).await
    }
}

/// The guarantees and limits of a backend. Differences between services are declared here, never
/// hidden.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Capabilities {
    /// `true` if fencing tokens keep increasing across restarts and failovers of the service.
    pub durable_tokens: bool,
    /// `true` if the service cannot reassign a lock before the local deadline of a living holder,
    /// except for the server bugs listed in the backend's documentation. A backend that can prove
    /// the death of a process may free its locks at once.
    pub safe_deadline: bool,
    /// `true` if only a client with the right to write can cause a notification. Otherwise the
    /// engine checks a lasting grant against the service, if the grant rests on notifications.
    pub trusted_notifications: bool,
    /// `true` if a read of a register is as new as every earlier reply to any session. Otherwise
    /// the engine [confirms a read](Session::read_confirmed) before it skips a change.
    ///
    /// A backend built on a [`Store`](crate::backend::store::Store) must leave this set.
    pub fresh_reads: bool,
    /// The smallest TTL that the service grants, or zero if unknown in advance.
    pub min_ttl: Duration,
    /// The TTL that a session requests by default. With the service's usual settings, a session
    /// with this TTL should outlive the death of any one server.
    pub default_ttl: Duration,
    /// The largest value of an entry or a register, in bytes.
    pub max_value_bytes: usize,
    /// The most requests of each kind that a coordinator has in flight: new work, upkeep and
    /// releases. It sends fewer while the service is slow.
    pub max_concurrent_requests: usize,
    /// The supported layouts of third-party clients. See
    /// [`Coordinator::at`](crate::Coordinator::at).
    ///
    /// Belongs to the unstable [API for backends](crate::backend#stability). An application calls
    /// [`Capabilities::supports_layout`].
    pub client_layouts: &'static [(ClientLayout, KeyKind)],
    /// `true` if the URL has a path that third-party clients would take for their root, and does
    /// not name the root. Their locks are then refused, because two nodes may be meant.
    pub has_ambiguous_root: bool,
}

impl Capabilities {
    /// Returns capabilities with all guarantees, the [`DEFAULT_TTL`], and no client layouts.
    ///
    /// A backend clears the guarantees it cannot give.
    ///
    /// Belongs to the unstable [API for backends](crate::backend#stability).
    pub const fn full(min_ttl: Duration, max_value_bytes: usize) -> Self {
        Self {
            durable_tokens: true,
            safe_deadline: true,
            trusted_notifications: true,
            fresh_reads: true,
            min_ttl,
            default_ttl: DEFAULT_TTL,
            max_value_bytes,
            max_concurrent_requests: 1024,
            client_layouts: &[],
            has_ambiguous_root: false,
        }
    }

    /// Returns `true` if the backend supports `recipe` in `layout`.
    pub fn supports_layout(&self, layout: ClientLayout, recipe: Recipe) -> bool {
        self.client_layouts.contains(&(layout, recipe.kind()))
    }
}
