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
/// A test can break the connection, which affects all clones and their sessions. Use
/// [`MemoryService::backend`](crate::MemoryService::backend) to create an independent connection.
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

    /// Connects a coordinator with default settings. The coordinator runs on the current runtime,
    /// and so follows paused time. See [`MemoryService`](crate::MemoryService) for an example.
    ///
    /// # Errors
    /// Same as [`CoordinatorBuilder::connect`](leasehold_core::CoordinatorBuilder::connect).
    ///
    /// # Cancel safety
    /// Dropping the future drops the coordinator.
    pub async fn connect(&self) -> Result<Coordinator, Error> {
        Coordinator::builder(self.clone()).runtime(Handle::current()).connect().await
    }

    /// Runs the renewals and deadline timers of new sessions under `poll_hook`.
    ///
    /// To simulate a paused process, block this hook together with [the
    /// coordinator's](leasehold_core::CoordinatorBuilder::poll_hook). Requests already sent still
    /// reach the service.
    #[doc(hidden)]
    pub fn poll_hook(self, poll_hook: PollHook) -> Self {
        Self { poll_hook: Some(poll_hook), ..self }
    }

    /// Sets the wall clock of this connection alone, like a host with a wrong clock. The clock then
    /// keeps its distance from [the service's](crate::MemoryService::set_wall_time).
    pub fn set_wall_time(&self, time: SystemTime) {
        self.wall_clock.set(time);
    }

    /// Breaks the connection until `heal` is called.
    ///
    /// Pending requests become indeterminate, and new requests fail with
    /// [`Unavailable`](leasehold_core::backend::BackendErrorKind::Unavailable). Sessions become
    /// suspect immediately. Waits stay pending.
    pub fn cut(&self) {
        self.network.cut();
    }

    /// Drops all replies, including replies to renewals, until `heal` is called.
    ///
    /// Requests still arrive, but fail with
    /// [`Indeterminate`](leasehold_core::backend::BackendErrorKind::Indeterminate) after the
    /// request timeout.
    pub fn cut_replies(&self) {
        self.network.lose_replies();
    }

    /// Drops all notifications until `heal` is called, like a watch stream that is silent.
    ///
    /// Requests and renewals work, and the session does not become suspect. But no change ends a
    /// wait, even a change from before the wait. Only the next request or renewal detects the end
    /// of a session. A reconnect does not repair the fault.
    pub fn drop_notifications(&self) {
        self.network.drop_notifications();
    }

    /// Repairs the connection. After `cut`, live sessions are renewed immediately.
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

    /// Returns all capabilities except durable tokens, because the service ends with the process.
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
        self.service.expiry_moved.notify_waiters();

        let liveness = Arc::new(LivenessCell::new(options.clock, sent_at, ttl));
        connection.session = Some((session, Arc::clone(&liveness)));
        connection.timeout = options.request_timeout;

        let renewal_task = RenewalTask { connection, session, ttl, ended, network_state, liveness };
        let started = MemorySession::start(renewal_task, options.namespace, self.poll_hook.clone());
        Ok(Arc::new(started))
    }
}
