//! The backend: a connection to a memory service.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use leasehold_core::backend::{
    BackendError, Capabilities, Clock, LivenessCell, LockBackend, PollHook, Session, SessionOptions,
    WallClock, read_only,
};
use leasehold_core::{Coordinator, Error};
use tokio::runtime::Handle;

use crate::connection::fault::Operation;
use crate::connection::network::Network;
use crate::connection::{CallContext, Connection};
use crate::error::unavailable;
use crate::reader::MemoryReader;
use crate::service::shared::SharedService;
use crate::service::state::{MAX_VALUE_BYTES, ServiceState};
use crate::session::{MemorySession, RenewalTask};

/// The shortest TTL. Below this, the local deadline's margin would leave too little time.
pub(crate) const MIN_TTL: Duration = Duration::from_millis(100);

/// A connection to a [`MemoryService`](crate::MemoryService).
///
/// You can break this connection to test how your code copes with network failures. Doing so
/// affects every clone of the backend and all of their sessions, so call
/// [`MemoryService::backend`](crate::MemoryService::backend) if you need an independent connection.
#[derive(Clone)]
pub struct MemoryBackend {
    service: Arc<SharedService>,
    network: Arc<Network>,
    poll_hook: Option<PollHook>,
    clock: Clock,
    wall_clock: WallClock,
}

impl MemoryBackend {
    pub(crate) fn new(service: Arc<SharedService>) -> Self {
        let network = service.new_network();
        let (clock, wall_clock) = service.clock.clone().settable();
        Self { service, network, poll_hook: None, clock, wall_clock }
    }

    /// Connects a coordinator with the default settings.
    ///
    /// The coordinator runs on the current runtime, so it works with Tokio's paused time. See
    /// [`MemoryService`](crate::MemoryService) for an example.
    ///
    /// # Errors
    /// Returns the same errors as
    /// [`CoordinatorBuilder::connect`](leasehold_core::CoordinatorBuilder::connect).
    ///
    /// # Cancel safety
    /// Dropping the future drops the coordinator.
    pub async fn connect(&self) -> Result<Coordinator, Error> {
        Coordinator::builder(self.clone()).runtime(Handle::current()).connect().await
    }

    /// Sets a hook that controls when renewals and deadline timers are polled. It applies to each
    /// new session.
    ///
    /// To simulate a paused process, return `Pending` from both this hook and [the coordinator's
    /// hook](leasehold_core::CoordinatorBuilder::poll_hook). Requests that have already been sent
    /// still reach the service.
    #[doc(hidden)]
    pub fn poll_hook(self, poll_hook: PollHook) -> Self {
        Self { poll_hook: Some(poll_hook), ..self }
    }

    /// Sets the wall clock for this connection only, to simulate clock skew.
    ///
    /// From then on, the clock stays at a fixed offset from [the service's
    /// clock](crate::MemoryService::set_wall_time).
    pub fn set_wall_time(&self, time: SystemTime) {
        self.wall_clock.set(time);
    }

    /// Simulates a network partition by breaking the connection until you call `heal`.
    ///
    /// In-flight requests fail with `Indeterminate`, and new ones with
    /// [`Unavailable`](leasehold_core::backend::BackendErrorKind::Unavailable). Sessions are
    /// immediately reported as suspect (at risk of expiring), but calls that are waiting for a
    /// change keep waiting.
    pub fn cut(&self) {
        self.network.cut();
    }

    /// Drops all replies, including replies to renewals, until `heal` is called.
    ///
    /// Requests still reach the service, but the caller gets
    /// [`Indeterminate`](leasehold_core::backend::BackendErrorKind::Indeterminate) after the
    /// request timeout.
    pub fn cut_replies(&self) {
        self.network.lose_replies();
    }

    /// Simulates a stalled watch stream by dropping all notifications until you call `heal`.
    ///
    /// Requests and renewals keep working, so the session still appears healthy. However, waiters
    /// are not woken by any change, even one that happened before they started waiting. If the
    /// session ends, its owner doesn't notice until the next request or renewal. Reconnecting does
    /// not clear the fault.
    pub fn drop_notifications(&self) {
        self.network.drop_notifications();
    }

    /// Restores the connection to normal.
    ///
    /// If the connection was broken with `cut`, any sessions that are still alive are renewed
    /// immediately.
    pub fn heal(&self) {
        self.network.heal();
    }
}

impl fmt::Debug for MemoryBackend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemoryBackend").field("endpoint", &self.endpoint()).finish_non_exhaustive()
    }
}

#[async_trait]
impl LockBackend for MemoryBackend {
    fn name(&self) -> &'static str {
        "memory"
    }

    fn endpoint(&self) -> String {
        format!("memory://{}", self.service.name)
    }

    /// Returns every capability except durable tokens, since the data is lost when the process
    /// exits.
    fn capabilities(&self) -> Capabilities {
        let mut capabilities = Capabilities::full(MIN_TTL, MAX_VALUE_BYTES);
        capabilities.durable_tokens = false;
        capabilities
    }

    fn clock(&self) -> Clock {
        self.clock.clone()
    }

    async fn open_read_only(&self, options: SessionOptions) -> Result<Arc<dyn Session>, BackendError> {
        let service = Arc::clone(&self.service);
        let network = Arc::clone(&self.network);
        let connection = Connection { service, network, session: None, timeout: options.request_timeout };
        let reader = MemoryReader { connection, session: None, namespace: options.namespace.clone() };

        // The service stores no format version.
        read_only::open(self, &options, 0, async { Ok(reader) }).await
    }

    async fn open_session(&self, options: SessionOptions) -> Result<Arc<dyn Session>, BackendError> {
        let network_state = self.network.state();
        let sent_at = options.clock.now();
        let ttl = options.ttl.max(MIN_TTL);
        let mut connection = Connection {
            service: Arc::clone(&self.service),
            network: Arc::clone(&self.network),
            session: None,
            timeout: options.connect_timeout,
        };

        let open = move |state: &mut ServiceState, now| Ok(state.open_session(now, ttl));
        let opened = connection.call(CallContext::new(Operation::OpenSession), open).await;
        let (session, ended) = match opened {
            Ok(opened) => opened,
            // If the session was opened anyway, it has no entries and expires.
            Err(error) if error.is_transient() => return Err(unavailable(Operation::OpenSession)),
            Err(error) => return Err(error),
        };
        self.service.next_expiry_changed.notify_waiters();

        let liveness = Arc::new(LivenessCell::new(options.clock, sent_at, ttl));
        connection.session = Some((session, Arc::clone(&liveness)));
        connection.timeout = options.request_timeout;

        let renewal_task = RenewalTask { connection, session, ttl, ended, network_state, liveness };
        let started = MemorySession::start(renewal_task, options.namespace, self.poll_hook.clone());
        Ok(Arc::new(started))
    }
}
