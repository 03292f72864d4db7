//! The backend: a connection to a memory service.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use leasehold_core::{
    BackendError, Capabilities, Clock, LivenessCell, LockBackend, PollHook, Session, SessionOptions,
};

use crate::connection::fault::Operation;
use crate::connection::network::Network;
use crate::connection::{CallContext, Connection};
use crate::error::unavailable;
use crate::service::shared::SharedService;
use crate::service::state::ServiceState;
use crate::session::{MemorySession, RenewalTask};

/// The smallest TTL that the service grants; of a smaller one the local deadline's margin would leave too little.
pub(crate) const MIN_TTL: Duration = Duration::from_millis(100);

/// The largest value of an entry or a register.
pub(crate) const MAX_VALUE_BYTES: usize = 1024 * 1024;

/// A connection to a [`MemoryService`](crate::MemoryService).
///
/// A test can break it; clones and their sessions share one connection and break together. Make another with
/// [`MemoryService::backend`](crate::MemoryService::backend) for a coordinator that shall not be concerned.
#[derive(Clone)]
pub struct MemoryBackend {
    service: Arc<SharedService>,
    network: Arc<Network>,
    poll_hook: Option<PollHook>,
}

impl MemoryBackend {
    pub(crate) fn new(service: Arc<SharedService>) -> Self {
        let network = service.new_network();
        Self { service, network, poll_hook: None }
    }

    /// The same connection, whose sessions renew themselves and count their deadlines behind that gate: shut together with
    /// [the coordinator's](leasehold_core::CoordinatorBuilder::poll_hook) it makes a process that is stopped. What is on its way to the service arrives.
    pub fn with_poll_hook(self, poll_hook: PollHook) -> Self {
        Self { poll_hook: Some(poll_hook), ..self }
    }

    /// Breaks the connection and refuses new ones. Requests under way are indeterminate, new ones
    /// [`Unavailable`](leasehold_core::BackendErrorKind::Unavailable), sessions suspect at once; waits go on until it is healed.
    pub fn cut(&self) {
        self.network.cut();
    }

    /// From now on requests arrive and replies are lost, those of renewals included, until it is healed: every request ends
    /// as [`Indeterminate`](leasehold_core::BackendErrorKind::Indeterminate) after the request time-out.
    pub fn cut_replies(&self) {
        self.network.lose_replies();
    }

    /// Repairs the connection. Sessions renew themselves at once, if they still live.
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

    /// Everything, but for durable tokens: the service ends with the process, and its order with it.
    fn capabilities(&self) -> Capabilities {
        let mut capabilities = Capabilities::full(MIN_TTL, MAX_VALUE_BYTES);
        capabilities.durable_tokens = false;
        capabilities
    }

    fn clock(&self) -> Clock {
        self.service.clock.clone()
    }

    async fn open_session(&self, options: SessionOptions) -> Result<Arc<dyn Session>, BackendError> {
        let (network_state, sent_at) = (self.network.state(), options.clock.now());
        let ttl = options.ttl.max(MIN_TTL);
        let mut connection = Connection {
            service: Arc::clone(&self.service),
            network: Arc::clone(&self.network),
            session: None,
            timeout: options.connect_timeout,
        };
        let open = move |state: &mut ServiceState, now| Ok(state.open_session(now, ttl));
        let opened = connection.call(CallContext::new(Operation::OpenSession), open).await;
        let (session, ended) = opened.map_err(|error| {
            // A session that was opened without our knowing has nothing, and expires.
            if error.is_transient() { unavailable(Operation::OpenSession) } else { error }
        })?;
        self.service.expiry_moved.notify_waiters();
        let liveness = Arc::new(LivenessCell::new(options.clock, sent_at, ttl));
        (connection.session, connection.timeout) =
            (Some((session, Arc::clone(&liveness))), options.request_timeout);
        let renewal_task = RenewalTask { connection, session, ttl, ended, network_state, liveness };
        Ok(Arc::new(MemorySession::start(renewal_task, options.namespace, self.poll_hook.clone())))
    }
}
