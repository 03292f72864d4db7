//! New connections to the server that accepts writes.
//!
//! # Implementation
//!
//! 1. [`Dialer::dial`] starts a route every [`ATTEMPT_DELAY`]. Within a TCP route, the core's
//!    `Endpoints` give each address a turn. The first writable server wins.
//! 2. An attempt owns its socket, and after the login the connection's task. So dropping the future
//!    closes every connection that was not returned.
//! 3. An attempt leaves no state on the server, because the server may be a pooler: no setting and
//!    no named statement.

use std::future::poll_fn;

use futures_util::stream::{FuturesUnordered, StreamExt};
use leasehold_core::backend::sync::Mutex;
use leasehold_core::backend::{ATTEMPT_DELAY, BackendError, BackendErrorKind};
use tokio::time::sleep;
use tokio_postgres::config::SslMode;
use tokio_postgres::tls::{TlsConnect, TlsStream};
use tokio_postgres::{AsyncMessage, Client, Config, Error, NoTls, SimpleQueryMessage, SimpleQueryRow};
use tokio_util::task::AbortOnDropHandle;

use crate::config::PostgresConfig;
#[cfg(feature = "tls")]
use crate::connection::encryption::Encryption;
use crate::connection::handshake_pid::handshake_pid;
use crate::connection::route::{Route, Server, Socket};
use crate::error::{corrupt, dial_error, socket_error};

const GREETING: &str = "SELECT pg_catalog.pg_backend_pid(), pg_catalog.pg_is_in_recovery(),
    pg_catalog.current_setting('transaction_read_only')";

/// A receiver of a connection's notices and notifications.
pub(crate) trait OnMessage: Fn(AsyncMessage) + Clone + Send + Sync + 'static {}

impl<F: Fn(AsyncMessage) + Clone + Send + Sync + 'static> OnMessage for F {}

/// The source of a backend's connections.
pub(crate) struct Dialer {
    config: PostgresConfig,
    routes: Vec<Route>,
    endpoint: String,
    #[cfg(feature = "tls")]
    encryption: Option<Encryption>,
}

/// An open connection. Dropping `task` closes the socket.
pub(crate) struct Dialed {
    pub(crate) client: Client,
    /// `true` if a pooler is between the client and the server.
    pub(crate) is_pooled: bool,
    pub(crate) task: AbortOnDropHandle<()>,
}

/// A server's ability to write.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    Primary,
    /// A primary with `default_transaction_read_only`.
    ReadOnly,
    Standby,
}

impl Dialer {
    /// Validates the configuration. Opens no connection.
    pub(crate) fn new(config: PostgresConfig) -> Result<Self, BackendError> {
        let routes = Route::all(&config)?;
        let hosts = routes.iter().map(Route::to_string).collect::<Vec<_>>().join(",");
        let endpoint = match config.database.as_ref().or(config.user.as_ref()) {
            Some(database) => format!("{hosts}/{database}"),
            None => hosts,
        };
        Ok(Self {
            #[cfg(feature = "tls")]
            encryption: config.tls.as_ref().map(Encryption::new).transpose()?,
            config,
            routes,
            endpoint,
        })
    }

    pub(crate) fn config(&self) -> &PostgresConfig {
        &self.config
    }

    pub(crate) fn routes(&self) -> &[Route] {
        &self.routes
    }

    /// Returns the hosts and the database, without secrets.
    pub(crate) fn endpoint(&self) -> &str {
        &self.endpoint
    }

    /// Connects to a server that accepts writes, logs in, and spawns the connection's task.
    ///
    /// The task calls `on_message` for each notice and notification, and drops `on_message` when
    /// the connection ends. The caller sets the timeout.
    pub(crate) async fn dial(
        &self,
        what: &str,
        on_message: impl Fn(AsyncMessage) + Clone + Send + Sync + 'static,
    ) -> Result<Dialed, BackendError> {
        let failures = Failures::default();
        let attempt = |server| self.dial_primary(what, server, &on_message, &failures);
        let mut routes = FuturesUnordered::new();
        for (route, turn) in self.routes.iter().zip(0..) {
            routes.push(async move {
                if turn > 0 {
                    sleep(ATTEMPT_DELAY * turn).await;
                }
                match route {
                    Route::Tcp(endpoints) => Ok(endpoints.connect(|at| attempt(Server::Tcp(at))).await?.1),
                    Route::Unix(path) => attempt(Server::Unix(path.clone())).await,
                }
            });
        }
        loop {
            match routes.next().await.expect("there is a route, and the last failure returns") {
                Ok(dialed) => return Ok(dialed),
                Err(error) if routes.is_empty() => return Err(failures.most_telling(error)),
                Err(error) => failures.note(Failures::rank(&error), &error),
            }
        }
    }

    async fn dial_primary(
        &self,
        what: &str,
        server: Server,
        on_message: &impl OnMessage,
        failures: &Failures,
    ) -> Result<Dialed, BackendError> {
        let greeted = self.dial_server(what, &server, on_message).await;
        let (dialed, role) = greeted.inspect_err(|error| failures.note(Failures::rank(error), error))?;
        let (problem, remedy) = match role {
            Role::Primary => return Ok(dialed),
            Role::ReadOnly => {
                ("is read-only", "name the primary in the URL, and turn default_transaction_read_only off")
            }
            Role::Standby => ("is a standby", "name the primary in the URL, or promote the standby"),
        };
        let kind = BackendErrorKind::Unavailable;
        let message = format!("{what}: PostgreSQL at {server} {problem}, and no host accepts writes");
        let error = BackendError::new(kind, message).with_remedy(kind, remedy);
        failures.note(Rank::NotWritable, &error);
        Err(error)
    }

    /// Connects to `server` in any role.
    pub(crate) async fn dial_server(
        &self,
        what: &str,
        server: &Server,
        on_message: &impl OnMessage,
    ) -> Result<(Dialed, Role), BackendError> {
        let logged_in =
            self.config.password.log_in(|password| self.log_in(what, server, password, on_message));
        let (client, task) = logged_in.await?;
        let row = first_row(&client, GREETING).await.map_err(|error| dial_error(what, server, error))?;
        let row = row.filter(|row| row.len() == 3).ok_or_else(|| corrupt(what))?;
        let role = match (row.get(1), row.get(2)) {
            (Some("f"), Some("off")) => Role::Primary,
            (Some("f"), _) => Role::ReadOnly,
            _ => Role::Standby,
        };
        // A pooler invents the ID of the handshake, because the pooler routes cancel requests.
        let is_pooled = row.get(0).and_then(|pid| pid.parse().ok()) != handshake_pid(&client);
        Ok((Dialed { client, is_pooled, task }, role))
    }

    async fn log_in(
        &self,
        what: &str,
        server: &Server,
        password: String,
        on_message: &impl OnMessage,
    ) -> Result<Started, BackendError> {
        let login = self.login(password);
        #[cfg(feature = "tls")]
        if let (Some(encryption), Server::Tcp(endpoint)) = (&self.encryption, server) {
            return encryption.log_in(what, (server, endpoint.host().name()), &login, on_message).await;
        }
        log_in_unencrypted(what, server, &login, on_message).await
    }

    /// Returns the client's settings for a connection without TLS.
    fn login(&self, password: String) -> Config {
        let mut login = Config::new();
        if let Some(user) = &self.config.user {
            login.user(user);
        }
        if let Some(database) = &self.config.database {
            login.dbname(database);
        }
        if !password.is_empty() {
            login.password(password);
        }
        login.application_name(&self.config.application_name);
        login.channel_binding(self.config.channel_binding).ssl_mode(SslMode::Disable);
        login
    }
}

/// A client after its login, and the task of its connection.
pub(super) type Started = (Client, AbortOnDropHandle<()>);

pub(super) async fn log_in_unencrypted(
    what: &str,
    server: &Server,
    login: &Config,
    on_message: &impl OnMessage,
) -> Result<Started, BackendError> {
    let socket = server.open().await.map_err(|error| socket_error(what, server, error))?;
    start(login, socket, NoTls, on_message).await.map_err(|error| dial_error(what, server, error))
}

/// Logs in over `socket`, and spawns the connection's task.
pub(super) async fn start<T: TlsStream + Unpin + Send + 'static>(
    login: &Config,
    socket: Socket,
    tls: impl TlsConnect<Socket, Stream = T>,
    on_message: &impl OnMessage,
) -> Result<Started, Error> {
    let (client, mut connection) = login.connect_raw(socket, tls).await?;
    let on_message = on_message.clone();
    let task = tokio::spawn(async move {
        while let Some(Ok(message)) = poll_fn(|cx| connection.poll_message(cx)).await {
            on_message(message);
        }
    });
    Ok((client, AbortOnDropHandle::new(task)))
}

/// Runs a simple query, and returns its first row.
pub(crate) async fn first_row(client: &Client, query: &str) -> Result<Option<SimpleQueryRow>, Error> {
    Ok(client.simple_query(query).await?.into_iter().find_map(|message| match message {
        SimpleQueryMessage::Row(row) => Some(row),
        _ => None,
    }))
}

/// The value of a failure as an explanation, in rising order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Unreachable,
    NotWritable,
    /// A passing refusal, such as a full connection limit. The server may be the primary.
    Busy,
    Refused,
}

/// The most telling failure of the attempts so far.
#[derive(Default)]
struct Failures(Mutex<Option<(Rank, BackendError)>>);

impl Failures {
    fn rank(error: &BackendError) -> Rank {
        let client_error = std::error::Error::source(error).and_then(|source| source.downcast_ref());
        match client_error.and_then(Error::as_db_error) {
            _ if !error.is_transient() => Rank::Refused,
            Some(_) => Rank::Busy,
            None => Rank::Unreachable,
        }
    }

    fn note(&self, rank: Rank, error: &BackendError) {
        let mut best = self.0.lock();
        if best.as_ref().is_none_or(|(best, _)| *best < rank) {
            *best = Some((rank, error.duplicate()));
        }
    }

    /// Prefers `last` among equals, because `last` still has its source.
    fn most_telling(&self, last: BackendError) -> BackendError {
        self.0.lock().take().filter(|(rank, _)| *rank > Self::rank(&last)).map_or(last, |(_, best)| best)
    }
}
