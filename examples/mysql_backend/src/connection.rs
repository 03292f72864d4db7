//! Connecting, timeouts and the classification of errors.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use leasehold::backend::BackendError;
use leasehold::backend::BackendErrorKind::{self, Indeterminate, Unavailable};
use mysql_async::prelude::Queryable;
use mysql_async::{Conn, OptsBuilder, Row};
use tokio::sync::{Mutex, Notify, OwnedMutexGuard};
use tokio::time::{Instant, timeout_at};

use crate::{MySqlBackend, Result, invalid_config};

/// The settings that `store.rs` relies on, whatever the server's defaults are. Without strict mode,
/// for example, the server would truncate data that doesn't fit instead of rejecting it, and a
/// low `sql_select_limit` could hide a lock's holder.
const SETTINGS: &str = "
    SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED;
    SET sql_mode = 'STRICT_ALL_TABLES,NO_ENGINE_SUBSTITUTION', autocommit = 1,
        completion_type = 'NO_CHAIN', foreign_key_checks = 1, sql_safe_updates = 0,
        sql_select_limit = 18446744073709551615";

/// Lists the reasons, if any, why locks wouldn't be safe on this server.
const FIND_PROBLEMS: &str = "
    SELECT 'innodb_flush_log_at_trx_commit must be 1, or a crash could lose locks'
        FROM DUAL WHERE @@innodb_flush_log_at_trx_commit IN (0, 2)
    UNION SELECT 'sync_binlog must be 1, or a crash could lose locks'
        FROM DUAL WHERE @@log_bin AND @@sync_binlog <> 1
    UNION SELECT 'read_only is set, so this may be a replica with stale data'
        FROM DUAL WHERE CAST(@@read_only AS CHAR) NOT IN ('0', 'OFF')
    UNION SELECT 'Galera is not supported, because row locks only apply to one node'
        FROM DUAL WHERE @@wsrep_on
    UNION SELECT 'the lh_ tables must use InnoDB'
        FROM information_schema.tables
        WHERE table_schema = DATABASE() AND LEFT(table_name, 3) = 'lh_' AND engine <> 'InnoDB'";

/// A connection that runs one request at a time, and reconnects after a failure.
pub(crate) struct Connection {
    backend: MySqlBackend,
    timeout: Duration,
    when_busy: WhenBusy,
    /// A request takes the connection out and only puts it back on success, so a late reply can
    /// never be mistaken for the reply to the next request.
    idle: Arc<Mutex<Option<Conn>>>,
    /// Locked while a request is in flight, if other requests have to wait for it.
    turn: Arc<Mutex<()>>,
    reconnected: Notify,
}

/// What a request does if an earlier one is still waiting for its reply.
#[derive(Clone, Copy)]
pub(crate) enum WhenBusy {
    Wait,
    /// Opens another connection, in case the current one is dead. Only one is kept afterwards.
    Reconnect,
}

impl Connection {
    pub(crate) async fn open(backend: &MySqlBackend, timeout: Duration, when_busy: WhenBusy) -> Result<Self> {
        let conn = connect(backend).await?;

        Ok(Self {
            backend: backend.clone(),
            timeout,
            when_busy,
            idle: Arc::new(Mutex::new(Some(conn))),
            turn: Arc::default(),
            reconnected: Notify::new(),
        })
    }

    pub(crate) async fn reconnected(&self) {
        self.reconnected.notified().await;
    }

    /// Sends `sql` at most once (`Session` 6), and waits no longer than the timeout for its rows
    /// (`LockBackend` 3).
    pub(crate) async fn query(&self, operation: &str, sql: String) -> Result<Vec<Row>> {
        let deadline = Instant::now() + self.timeout;
        let context = format!("{operation}: MariaDB at {}", self.backend.endpoints);
        let no_reply = |kind| BackendError::new(kind, format!("{context} did not reply in time"));

        // Nothing has been sent yet, so it's safe for the caller to retry.
        let turn = timeout_at(deadline, self.wait_for_turn()).await.map_err(|_| no_reply(Unavailable))?;
        let conn = self.idle.lock().await.take();
        let mut conn = match conn {
            Some(conn) => conn,
            None => timeout_at(deadline, self.reconnect()).await.map_err(|_| no_reply(Unavailable))??,
        };

        // Run the request in a task, so that we don't lose the connection if the caller drops us.
        let idle = self.idle.clone();
        let request = tokio::spawn(timeout_at(deadline, async move {
            let rows = fetch_all(&mut conn, sql).await?;
            *idle.lock().await = Some(conn);
            drop(turn);
            Ok(rows)
        }));

        // From here on, the request may be applied even if we never hear back.
        let Ok(Ok(reply)) = request.await else { return Err(no_reply(Indeterminate)) };
        reply.map_err(|error| classify(&context, error, Indeterminate))
    }

    async fn wait_for_turn(&self) -> Option<OwnedMutexGuard<()>> {
        match self.when_busy {
            WhenBusy::Wait => Some(self.turn.clone().lock_owned().await),
            WhenBusy::Reconnect => None,
        }
    }

    async fn reconnect(&self) -> Result<Conn> {
        let conn = connect(&self.backend).await?;
        self.reconnected.notify_one();
        Ok(conn)
    }
}

/// Opens a connection. The core takes care of DNS, unresponsive addresses and password rotation.
async fn connect(backend: &MySqlBackend) -> Result<Conn> {
    let log_in = |address| backend.password.log_in(move |password| connect_to(backend, address, password));
    let (_, conn) = backend.endpoints.connect(|endpoint| log_in(endpoint.address())).await?;
    Ok(conn)
}

async fn connect_to(backend: &MySqlBackend, address: SocketAddr, password: String) -> Result<Conn> {
    let context = format!("connect: MariaDB at {}", backend.endpoints);
    let failed = |error| classify(&context, error, Unavailable);

    let options = OptsBuilder::default()
        .ip_or_hostname(address.ip().to_string())
        .tcp_port(address.port())
        .prefer_socket(false)
        .user(Some(&backend.user))
        .pass(Some(password))
        .db_name(Some(&backend.database))
        .init(vec![SETTINGS]);
    let mut conn = Conn::new(options).await.map_err(failed)?;

    // Check every connection, since the server may have restarted with a different configuration.
    let problem: Option<String> = conn.query_first(FIND_PROBLEMS).await.map_err(failed)?;
    match problem {
        Some(problem) => Err(invalid_config(format!("{context}: {problem}"))),
        None => Ok(conn),
    }
}

/// Runs all the statements in `sql`, and returns their rows if every one of them succeeds.
async fn fetch_all(conn: &mut Conn, sql: String) -> mysql_async::Result<Vec<Row>> {
    let mut results = conn.query_iter(sql).await?;
    let mut rows = Vec::new();
    while !results.is_empty() {
        rows.extend(results.collect::<Row>().await?);
    }

    // A transaction sends its row before it commits. This is where a later failure shows up.
    results.drop_result().await?;
    Ok(rows)
}

const ER_CON_COUNT_ERROR: u16 = 1040;
const ER_DBACCESS_DENIED_ERROR: u16 = 1044;
const ER_ACCESS_DENIED_ERROR: u16 = 1045;
const ER_BAD_DB_ERROR: u16 = 1049;
const ER_BAD_FIELD_ERROR: u16 = 1054;
const ER_PARSE_ERROR: u16 = 1064;
const ER_RECORD_FILE_FULL: u16 = 1114;
const ER_TABLEACCESS_DENIED_ERROR: u16 = 1142;
const ER_NO_SUCH_TABLE: u16 = 1146;
const ER_UNKNOWN_SYSTEM_VARIABLE: u16 = 1193;
const ER_TOO_MANY_USER_CONNECTIONS: u16 = 1203;
const ER_LOCK_WAIT_TIMEOUT: u16 = 1205;
const ER_LOCK_DEADLOCK: u16 = 1213;
const ER_USER_LIMIT_REACHED: u16 = 1226;
const ER_ACCESS_DENIED_NO_PASSWORD_ERROR: u16 = 1698;

/// Converts a client error. It gets the `fallback` kind unless we know that nothing was applied.
fn classify(context: &str, error: mysql_async::Error, fallback: BackendErrorKind) -> BackendError {
    let new = |kind| BackendError::new(kind, format!("{context}: {error}"));
    let mysql_async::Error::Server(reply) = &error else { return new(fallback) };

    match reply.code {
        ER_ACCESS_DENIED_ERROR | ER_ACCESS_DENIED_NO_PASSWORD_ERROR => new(BackendErrorKind::Unauthenticated),
        ER_DBACCESS_DENIED_ERROR | ER_TABLEACCESS_DENIED_ERROR => new(BackendErrorKind::PermissionDenied),
        ER_BAD_DB_ERROR => new(BackendErrorKind::InvalidConfig),
        ER_BAD_FIELD_ERROR | ER_NO_SUCH_TABLE => new(BackendErrorKind::Corrupt),
        ER_PARSE_ERROR | ER_UNKNOWN_SYSTEM_VARIABLE => new(BackendErrorKind::Unsupported),
        ER_LOCK_WAIT_TIMEOUT | ER_LOCK_DEADLOCK => new(Unavailable),

        // These are transient too, so that waiters keep retrying until an operator makes room.
        ER_RECORD_FILE_FULL => new(Unavailable).with_remedy(Unavailable, "free up disk space on the server"),
        ER_CON_COUNT_ERROR | ER_TOO_MANY_USER_CONNECTIONS | ER_USER_LIMIT_REACHED => {
            new(Unavailable).with_remedy(Unavailable, "raise the server's connection limit")
        }

        _ => new(fallback),
    }
}
