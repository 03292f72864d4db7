//! The client of one session, and how a request goes through it.
//!
//! # Implementation
//!
//! The `Connection` owns the only lasting handle of the client; a request borrows it for as long as it runs. Taking the handle out
//! ([`Connection::shut_down`]) and cancelling `closing` makes every request and every wait end at its next poll, the last borrowed
//! handle falls, and the client closes the session at the service. A task that outlives the `Connection` waits
//! for that (see [`extra_client`](crate::session::extra_client)): that is how entries of a session that was closed, dropped
//! or lost go away there. A client that belongs to the application is not ended; there the
//! session's own entries are removed one by one, by a task that goes on until they are gone or the client's session is.
//!
//! A request first waits for a connection. The client crate would take it at once and send it whenever it can,
//! so a request that gave up before it was sent would still be applied later; this way it is certainly not applied.
//! From the moment a write is handed to the client until the server's decision it is in doubt, and giving up then means
//! [`Indeterminate`](BackendErrorKind::Indeterminate).

pub(crate) mod acl;
#[cfg(feature = "tls")]
pub(crate) mod tls;
pub(crate) mod watch_retry;
pub(crate) mod watches;

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use leasehold_core::sync::Mutex;
use leasehold_core::{BackendError, BackendErrorKind, LivenessCell, LossReason};
use tokio_util::sync::CancellationToken;
use zookeeper_client::{Acls, Client, CreateMode, CreateOptions, Error, SessionState, StateWatcher};

use self::acl::AclPolicy;
use self::watches::Watches;
use crate::error::{self, Idempotency};
use crate::queue::attempts::AttemptTable;
use crate::queue::layout::{Directory, Layout};
use crate::session::cleanup;
use crate::session::extra_client::{self, Dialer, SessionCloser};

/// Whose the client is.
pub(crate) enum ClientOwnership {
    /// The backend made it; it ends with the session.
    Owned(Box<Dialer>),
    /// The application's; it stays.
    Provided,
}

/// What all parts of a session share.
pub(crate) struct Connection {
    client: Mutex<Option<Arc<Client>>>,
    states: StateWatcher,
    closing: CancellationToken,
    /// What the session had at the service is gone, or cannot be removed from here.
    closed: CancellationToken,
    /// What a retirement could not do, because the service was not reached.
    pending_close: Arc<Mutex<Option<SessionCloser>>>,
    ownership: ClientOwnership,
    request_timeout: Duration,
    acl: AclPolicy,
    session_id: i64,
    pub(crate) liveness: Arc<LivenessCell>,
    pub(crate) attempts: AttemptTable,
    pub(crate) watches: Arc<Watches>,
}

impl Connection {
    pub(crate) fn new(
        client: Client,
        ownership: ClientOwnership,
        acl: AclPolicy,
        liveness: Arc<LivenessCell>,
        request_timeout: Duration,
    ) -> Self {
        Self {
            states: client.state_watcher(),
            session_id: client.session_id().0,
            client: Mutex::new(Some(Arc::new(client))),
            closing: CancellationToken::new(),
            closed: CancellationToken::new(),
            pending_close: Arc::default(),
            ownership,
            request_timeout,
            acl,
            liveness,
            attempts: AttemptTable::default(),
            watches: Arc::default(),
        }
    }

    /// The session's number at the service.
    pub(crate) fn session_id(&self) -> i64 {
        self.session_id
    }

    /// Follows the states of the client.
    pub(crate) fn states(&self) -> StateWatcher {
        self.states.clone()
    }

    pub(crate) fn request_timeout(&self) -> Duration {
        self.request_timeout
    }

    /// Resolves when the session has ended here.
    pub(crate) async fn wait_shutdown(&self) {
        self.closing.cancelled().await;
    }

    /// The client, while the session lives.
    pub(crate) fn client(&self) -> Result<Arc<Client>, BackendError> {
        let client = self.client.lock().clone();
        client.filter(|_| self.liveness.is_alive()).ok_or_else(session_lost)
    }

    /// Connects other clients to the session, if its own client is not the application's.
    pub(crate) fn dialer(&self) -> Option<&Dialer> {
        match &self.ownership {
            ClientOwnership::Owned(dialer) => Some(dialer),
            ClientOwnership::Provided => None,
        }
    }

    /// Begins a request about entries, which do not outlive the session.
    pub(crate) fn request(&self, what: &'static str) -> Result<Request<'_>, BackendError> {
        Ok(Request {
            connection: self,
            client: self.client()?,
            what,
            persistent: false,
            indeterminate: AtomicBool::new(false),
        })
    }

    /// Begins a request whose effect outlives the session.
    pub(crate) fn persistent_request(&self, what: &'static str) -> Result<Request<'_>, BackendError> {
        Ok(Request { persistent: true, ..self.request(what)? })
    }

    /// How nodes of a kind are created.
    pub(crate) fn create_options(&self, mode: CreateMode) -> CreateOptions<'_> {
        mode.with_acls(self.acl.for_namespace())
    }

    /// Ends the session here. A task that is spawned ends it at the service too, or, where the client is the application's,
    /// removes what it has there.
    pub(crate) fn shut_down(&self, reason: LossReason) {
        self.liveness.end(reason);
        let client = self.client.lock().take();
        let left = self.attempts.close();
        self.closing.cancel();
        let Some(client) = client else { return };
        let ended = self.closed.clone().drop_guard();
        // Without a runtime there is no driver either: what is left goes when the session expires, or with the client's.
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        match &self.ownership {
            ClientOwnership::Owned(dialer) => {
                let end = extra_client::close_session(client, (**dialer).clone());
                let unfinished = self.pending_close.clone();
                runtime.spawn(async move {
                    let _ended = ended;
                    let left = end.await;
                    *unfinished.lock() = left;
                });
            }
            ClientOwnership::Provided if !left.is_empty() => {
                runtime.spawn(async move {
                    let _ended = ended;
                    cleanup::remove_entries(client, left).await;
                });
            }
            ClientOwnership::Provided => {}
        }
    }

    /// Resolves after a retirement, when nothing is left to do at the service, or the service is not reached.
    pub(crate) async fn finish_close(&self) {
        self.closed.cancelled().await;
        let unfinished = || self.pending_close.lock();
        let left = unfinished().clone();
        if let Some(left) = left
            && left.close().await
        {
            *unfinished() = None;
        }
    }
}

/// The error of whatever is asked of a session that has ended.
pub(crate) fn session_lost() -> BackendError {
    BackendError::new(BackendErrorKind::SessionLost, "the ZooKeeper session has ended")
}

/// Resolves once the client is connected.
pub(crate) async fn wait_connected(client: &Client) -> Result<(), Error> {
    if client.state() == SessionState::SyncConnected {
        return Ok(());
    }
    let mut states = client.state_watcher();
    loop {
        match states.peek_state() {
            SessionState::SyncConnected => return Ok(()),
            SessionState::AuthFailed => return Err(Error::AuthFailed),
            SessionState::Expired => return Err(Error::SessionExpired),
            SessionState::Closed => return Err(Error::ClientClosed),
            _ => states.changed().await,
        };
    }
}

/// One operation of the contract under way, which may take several requests to the server.
pub(crate) struct Request<'a> {
    connection: &'a Connection,
    client: Arc<Client>,
    what: &'static str,
    persistent: bool,
    indeterminate: AtomicBool,
}

impl Request<'_> {
    pub(crate) fn client(&self) -> &Arc<Client> {
        &self.client
    }

    /// Runs `work` within the request time-out.
    ///
    /// # Errors
    /// Those of `work`; `SessionLost` when the session ends meanwhile; after the time-out `Indeterminate` if a write
    /// is in doubt, else `Unavailable`.
    pub(crate) async fn run<T>(
        &self,
        work: impl Future<Output = Result<T, BackendError>> + Send,
    ) -> Result<T, BackendError> {
        let connected_work = async {
            wait_connected(&self.client).await.map_err(|error| self.read_error(error))?;
            work.await
        };
        let what = self.what;
        tokio::select! {
            biased;
            outcome = connected_work => outcome,
            () = self.connection.wait_shutdown() => Err(if self.persistent && self.is_indeterminate() {
                BackendError::new(BackendErrorKind::Indeterminate, format!("{what}: the session ended before the reply"))
            } else {
                session_lost()
            }),
            () = tokio::time::sleep(self.connection.request_timeout) => Err(if self.is_indeterminate() {
                BackendError::new(BackendErrorKind::Indeterminate, format!("{what}: no reply in time"))
            } else {
                BackendError::new(BackendErrorKind::Unavailable, format!("{what}: no ZooKeeper server answered in time"))
            }),
        }
    }

    /// The reply to a read.
    pub(crate) async fn read<T>(
        &self,
        reply: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, BackendError> {
        reply.await.map_err(|error| self.read_error(error))
    }

    /// The reply to a write; until the server has decided, the operation is in doubt. The client's error is
    /// answered as it is, for the caller to make out the decisions that it expects.
    pub(crate) async fn write<T>(&self, reply: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        self.set_indeterminate(true);
        let outcome = reply.await;
        self.set_indeterminate(outcome.as_ref().is_err_and(|error| !error::is_definite(error)));
        outcome
    }

    /// Notes whether a write is in doubt.
    pub(crate) fn set_indeterminate(&self, indeterminate: bool) {
        self.indeterminate.store(indeterminate, Ordering::Relaxed);
    }

    fn is_indeterminate(&self) -> bool {
        self.indeterminate.load(Ordering::Relaxed)
    }

    /// The error of a read that failed, and that leaves what was written before in doubt if it was.
    pub(crate) fn read_error(&self, error: Error) -> BackendError {
        let effect = if self.is_indeterminate() { Idempotency::AtMostOnce } else { Idempotency::ReadOnly };
        error::backend_error(self.what, effect, error)
    }

    /// The error of a write that failed.
    pub(crate) fn write_error(&self, error: Error) -> BackendError {
        error::backend_error(self.what, Idempotency::AtMostOnce, error)
    }

    /// Creates the directory of a queue.
    pub(crate) async fn create_queue_directory(&self, directory: &Directory) -> Result<(), BackendError> {
        // Where other clients' locks are, what is above is not ours either.
        let above = if directory.layout == Layout::Native {
            self.connection.acl.for_namespace()
        } else {
            self.connection.acl.for_ancestors()
        };
        self.create_directory(&directory.path, directory.layout.directory_mode(), above).await
    }

    /// Creates what is missing above a node.
    pub(crate) async fn create_parents(&self, path: &str) -> Result<(), BackendError> {
        match path.rfind('/') {
            None | Some(0) => Ok(()),
            Some(end) => {
                self.create_directory(
                    &path[..end],
                    CreateMode::Persistent,
                    self.connection.acl.for_namespace(),
                )
                .await
            }
        }
    }

    /// A directory that appears although its creation was in doubt does no harm, so this is never in doubt.
    async fn create_directory(
        &self,
        directory: &str,
        mode: CreateMode,
        above: Acls<'_>,
    ) -> Result<(), BackendError> {
        let missing = |error| error::backend_error(self.what, Idempotency::ReadOnly, error);
        loop {
            match self.client.create(directory, &[], &self.connection.create_options(mode)).await {
                Ok(_) | Err(Error::NodeExists) => return Ok(()),
                Err(Error::NoNode) => {
                    let end = directory.rfind('/').unwrap_or(0);
                    // What is missing above the first level is the chroot.
                    let parent =
                        directory.get(1..end).map(|_| &directory[..end]).ok_or_else(missing_chroot_error)?;
                    let options = CreateMode::Persistent.with_acls(above);
                    self.client.mkdir(parent, &options).await.map_err(missing)?;
                }
                Err(error) => return Err(missing(error)),
            }
        }
    }
}

/// The error of a chroot that does not exist.
pub(crate) fn missing_chroot_error() -> BackendError {
    BackendError::new(BackendErrorKind::InvalidConfig, "the ZooKeeper chroot does not exist")
}
