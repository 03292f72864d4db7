//! Opens connections to the server that accepts writes.
//!
//! # Implementation
//!
//! 1. [`Dialer::dial`] starts a route every [`ATTEMPT_DELAY`]. Within a TCP route, the core's
//!    `Endpoints` give each address a turn. The first server that can commit wins, which means that
//!    a replaced primary is skipped once its commits are [stalled](Settings::setup_sql).
//! 2. Each connection attempt owns its socket and, once authenticated, the connection's task.
//!    Dropping the future therefore closes every connection that was not returned.
//! 3. Behind a pooler, an attempt leaves no settings or named statements on the server.
//! 4. With two primaries, the race could send clients to different servers. To catch this split
//!    brain, a new session [asks the remaining servers](Dialer::check_single_primary) too.

use std::future::poll_fn;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt};
use leasehold_core::backend::sync::Mutex;
use leasehold_core::backend::{ATTEMPT_DELAY, BackendError, BackendErrorKind};
use tokio::time::{sleep, timeout};
use tokio_postgres::config::SslMode;
use tokio_postgres::tls::{TlsConnect, TlsStream};
use tokio_postgres::{AsyncMessage, Client, Config, Error, NoTls, SimpleQueryMessage, SimpleQueryRow};
use tokio_util::task::AbortOnDropHandle;

use crate::config::PostgresConfig;
#[cfg(feature = "tls")]
use crate::connection::encryption::Encryption;
use crate::connection::handshake_pid::handshake_pid;
use crate::connection::route::{Route, Server, Socket};
use crate::connection::settings::{MARKER, Settings, stalled_commit_error};
use crate::error::{corrupt, dial_error, socket_error};

const SERVER_INFO_QUERY: &str = "SELECT pg_catalog.pg_backend_pid(), pg_catalog.pg_is_in_recovery(),
    pg_catalog.current_setting('transaction_read_only'),
    pg_catalog.encode(pg_catalog.timestamptz_send(pg_catalog.pg_postmaster_start_time()), 'hex'),
    pg_catalog.current_setting('server_version_num'), pg_catalog.current_setting('server_version')";

/// The oldest major version that is tested.
const MIN_VERSION: u32 = 12;

/// The number that the major version is multiplied by in `server_version_num`.
const MAJOR_VERSION_FACTOR: u32 = 10_000;

/// A receiver of a connection's notices and notifications.
pub(crate) trait OnMessage: Fn(AsyncMessage) + Clone + Send + Sync + 'static {}

impl<F: Fn(AsyncMessage) + Clone + Send + Sync + 'static> OnMessage for F {}

/// Opens connections for a backend.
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
    pub(crate) instance: Instance,
    pub(crate) task: AbortOnDropHandle<()>,
}

/// A running server, which may have several addresses.
pub(crate) struct Instance {
    /// The server's start time, as opaque text.
    pub(crate) id: String,
    /// The address used to reach the server.
    address: String,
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
    /// Validates the configuration without connecting.
    pub(crate) fn new(config: PostgresConfig) -> Result<Self, BackendError> {
        let routes = Route::all(&config)?;
        let hosts = routes.iter().map(Route::to_string).collect::<Vec<_>>().join(",");
        let endpoint = match config.database.as_ref().or(config.user.as_ref()) {
            Some(database) => format!("{hosts}/{database}"),
            None => hosts,
        };

        #[cfg(feature = "tls")]
        let encryption = match &config.tls {
            Some(settings) => Some(Encryption::new(settings)?),
            None => None,
        };

        Ok(Self {
            #[cfg(feature = "tls")]
            encryption,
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

    /// Connects to a server that can commit, applies `settings`, and spawns the connection's task.
    ///
    /// The task calls `on_message` for each notice and notification, and drops `on_message` when
    /// the connection ends. The caller sets the timeout.
    pub(crate) async fn dial(
        &self,
        what: &str,
        settings: Settings,
        on_message: impl Fn(AsyncMessage) + Clone + Send + Sync + 'static,
    ) -> Result<Dialed, BackendError> {
        let failures = Failures::default();
        let try_server = |server| self.dial_primary(what, server, settings, &on_message, &failures);

        let mut routes = FuturesUnordered::new();
        for (route, turn) in self.routes.iter().zip(0..) {
            routes.push(async move {
                if turn > 0 {
                    sleep(ATTEMPT_DELAY * turn).await;
                }

                match route {
                    Route::Tcp(endpoints) => {
                        let (_, dialed) =
                            endpoints.connect(|endpoint| try_server(Server::Tcp(endpoint))).await?;
                        Ok(dialed)
                    }
                    Route::Unix(path) => try_server(Server::Unix(path.clone())).await,
                }
            });
        }

        loop {
            let outcome = routes.next().await.expect("there is a route, and the last failure returns");
            match outcome {
                Ok(dialed) => return Ok(dialed),
                Err(error) if routes.is_empty() => return Err(failures.most_informative(error)),
                Err(error) => failures.record(Failures::rank(&error), &error),
            }
        }
    }

    /// Fails if a server other than `chosen` also answers as a primary within `time_limit`.
    pub(crate) async fn check_single_primary(
        &self,
        what: &str,
        chosen: &Instance,
        settings: Settings,
        time_limit: Duration,
    ) -> Result<(), BackendError> {
        let ignored = Failures::default();
        let mut tries = Vec::new();
        for server in self.routes.iter().flat_map(Route::known_servers) {
            if server.to_string() != chosen.address {
                let dialing = timeout(time_limit, self.dial_primary(what, server, settings, &drop, &ignored));
                tries.push(async {
                    let Ok(Ok(dialed)) = dialing.await else { return None };
                    Some(dialed.instance)
                });
            }
        }

        let mut primaries = join_all(tries).await.into_iter().flatten();
        let Some(rival) = primaries.find(|primary| primary.id != chosen.id) else {
            return Ok(());
        };

        // Transient: a failover may be under way.
        let kind = BackendErrorKind::Unavailable;
        let first = &chosen.address;
        let second = rival.address;
        let message = format!("{what}: the PostgreSQL servers at {first} and {second} are both primaries");
        Err(BackendError::new(kind, message).with_remedy(kind, "stop the old primary, or make it a standby"))
    }

    async fn dial_primary(
        &self,
        what: &str,
        server: Server,
        settings: Settings,
        on_message: &impl OnMessage,
        failures: &Failures,
    ) -> Result<Dialed, BackendError> {
        let (dialed, role) = match self.dial_server(what, &server, on_message).await {
            Ok(greeted) => greeted,
            Err(error) => {
                failures.record(Failures::rank(&error), &error);
                return Err(error);
            }
        };

        let (problem, remedy) = match role {
            Role::ReadOnly if !settings.is_read_only => {
                ("is read-only", "point the URL at the primary, and turn default_transaction_read_only off")
            }
            Role::Primary | Role::ReadOnly => {
                let stalled = first_row(&dialed.client, &settings.setup_sql(dialed.is_pooled)).await;
                let Some(wait) = stalled.map_err(|error| dial_error(what, &server, error))? else {
                    return Ok(dialed);
                };

                let wait_event = wait.get(0).unwrap_or_default();
                let error = stalled_commit_error(what, &dialed.instance.address, wait_event);
                failures.record(FailureRank::Busy, &error);
                return Err(error);
            }
            Role::Standby => (
                "is a standby",
                "point the URL at the primary; only promote the standby once the primary has been stopped",
            ),
        };

        let kind = BackendErrorKind::Unavailable;
        let message = format!("{what}: PostgreSQL at {server} {problem}, and no host accepts writes");
        let error = BackendError::new(kind, message).with_remedy(kind, remedy);
        failures.record(FailureRank::NotWritable, &error);
        Err(error)
    }

    /// Connects to `server`, whatever its role.
    pub(crate) async fn dial_server(
        &self,
        what: &str,
        server: &Server,
        on_message: &impl OnMessage,
    ) -> Result<(Dialed, Role), BackendError> {
        let logged_in =
            self.config.password.log_in(|password| self.log_in(what, server, password, on_message));
        let (client, task) = logged_in.await?;

        let row =
            first_row(&client, SERVER_INFO_QUERY).await.map_err(|error| dial_error(what, server, error))?;
        let row = row.ok_or_else(|| corrupt(what))?;
        let [pid, in_recovery, read_only, start_time, version_number, version] =
            columns(&row).ok_or_else(|| corrupt(what))?;

        let Some(Ok(version_number)) = version_number.map(str::parse::<u32>) else {
            return Err(corrupt(what));
        };
        if version_number / MAJOR_VERSION_FACTOR < MIN_VERSION {
            return Err(too_old_error(what, server, version.unwrap_or_default()));
        }

        let role = match (in_recovery, read_only) {
            (Some("f"), Some("off")) => Role::Primary,
            (Some("f"), _) => Role::ReadOnly,
            _ => Role::Standby,
        };

        // A pooler makes up the process ID in the handshake, because it routes cancel requests
        // itself.
        let server_pid = pid.and_then(|pid| pid.parse().ok());
        let is_pooled = server_pid != handshake_pid(&client);

        let instance =
            Instance { id: start_time.unwrap_or_default().to_owned(), address: server.to_string() };
        Ok((Dialed { client, is_pooled, instance, task }, role))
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
        if let Some(encryption) = &self.encryption
            && let Server::Tcp(endpoint) = server
        {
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
        if let Some(options) = &self.config.options {
            login.options(options);
        }
        if !password.is_empty() {
            login.password(password);
        }

        login.application_name(&self.config.application_name);
        login.channel_binding(self.config.channel_binding).ssl_mode(SslMode::Disable);
        login
    }
}

fn too_old_error(what: &str, server: &Server, version: &str) -> BackendError {
    let kind = BackendErrorKind::Unsupported;
    let message = format!("{what}: PostgreSQL at {server} is running version {version}");
    BackendError::new(kind, message).with_remedy(kind, &format!("upgrade to {MIN_VERSION} or later"))
}

/// An authenticated client and its connection task.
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
    let messages = client.simple_query(&format!("{MARKER} {query}")).await?;
    let row = messages.into_iter().find_map(|message| match message {
        SimpleQueryMessage::Row(row) => Some(row),
        _ => None,
    });
    Ok(row)
}

/// Returns the values of a row, if it has exactly `N` columns.
fn columns<const N: usize>(row: &SimpleQueryRow) -> Option<[Option<&str>; N]> {
    if row.len() != N {
        return None;
    }
    Some(std::array::from_fn(|index| row.get(index)))
}

/// How informative a failure is, from least to most.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum FailureRank {
    Unreachable,
    NotWritable,
    /// A transient refusal, such as a full connection limit. The server may be the primary.
    Busy,
    Refused,
}

/// The most informative failure so far.
#[derive(Default)]
struct Failures(Mutex<Option<(FailureRank, BackendError)>>);

impl Failures {
    fn rank(error: &BackendError) -> FailureRank {
        if !error.is_transient() {
            return FailureRank::Refused;
        }

        let client_error = std::error::Error::source(error).and_then(|source| source.downcast_ref());
        match client_error.and_then(Error::as_db_error) {
            Some(_) => FailureRank::Busy,
            None => FailureRank::Unreachable,
        }
    }

    fn record(&self, rank: FailureRank, error: &BackendError) {
        let mut best = self.0.lock();
        if best.as_ref().is_none_or(|(best, _)| *best < rank) {
            *best = Some((rank, error.duplicate()));
        }
    }

    /// Prefers `last` in a tie, because it still carries its source error.
    fn most_informative(&self, last: BackendError) -> BackendError {
        match self.0.lock().take() {
            Some((rank, best)) if rank > Self::rank(&last) => best,
            _ => last,
        }
    }
}
