//! The server settings that requests need, and the check for a server that cannot commit.

use std::time::Duration;

use leasehold_core::backend::{BackendError, BackendErrorKind};

use crate::schema::owner_check_sql;
use crate::sql::sql;

/// The prefix that distinguishes our requests from the application's statements. The first comment
/// makes Pgpool-II send the request to the primary.
pub(super) const MARKER: &str = "/*NO LOAD BALANCE*//* leasehold */";

/// Overrides the default search path, which the database owner could set so that their functions
/// shadow the built-in ones.
pub(crate) const SEARCH_PATH: &str = "search_path = pg_catalog, pg_temp";

const FIXED_SETTINGS: [&str; 7] = [
    "synchronous_commit = on",
    // A cancelled wait for a standby is reported only as a warning.
    "client_min_messages = warning",
    SEARCH_PATH,
    // The tables are often empty when they are analysed. Plans must not depend on that.
    "enable_seqscan = off",
    "enable_bitmapscan = off",
    "plan_cache_mode = force_generic_plan",
    "jit = off",
];

/// The timeouts that a session needs on each of its connections.
#[derive(Clone, Copy)]
pub(crate) struct Settings {
    pub(super) request_timeout: Duration,
    /// The time after which a commit counts as stalled.
    pub(super) stall_threshold: Duration,
    /// `true` if a server that cannot commit is acceptable.
    pub(super) is_read_only: bool,
    /// `true` if requests use the schema without checking its owner again.
    pub(super) is_open: bool,
}

impl Settings {
    /// Returns the statements that prepare a connection. They return a row if commits are stalled.
    pub(super) fn setup_sql(self, is_pooled: bool) -> String {
        let check = if self.is_read_only { String::new() } else { stalled_commit_sql(self.stall_threshold) };
        let owner_check = if self.is_open { owner_check_sql() } else { String::new() };
        settings_sql(is_pooled, self.request_timeout) + &owner_check + &check
    }

    /// Returns the text that precedes each request.
    pub(super) fn request_prefix(self, is_pooled: bool) -> String {
        if is_pooled {
            format!("{MARKER} {} ", settings_sql(is_pooled, self.request_timeout))
        } else {
            format!("{MARKER} ")
        }
    }
}

/// Returns the statements that apply the settings. Behind a pooler they must precede each request,
/// and last only for its transaction. Otherwise they last for the connection.
fn settings_sql(is_pooled: bool, request_timeout: Duration) -> String {
    let millis = |time: Duration| time.as_millis().clamp(1, i32::MAX as u128);
    let timeouts = [
        // The statement times out well before the client does, so that a locked row doesn't cost us
        // the connection.
        format!("lock_timeout = {}", millis(request_timeout / 4)),
        // A paused client can leave a long reply unread, while the statement holds a lock.
        format!("tcp_user_timeout = {}", millis(request_timeout)),
    ];

    let (first, set) = if is_pooled {
        ("SET TRANSACTION ISOLATION LEVEL READ COMMITTED;", "SET LOCAL")
    } else {
        // Keepalive probes terminate the server processes of a machine that has vanished.
        ("SET default_transaction_isolation = 'read committed'; SET tcp_keepalives_idle = 60;", "SET")
    };

    let settings = FIXED_SETTINGS.into_iter().chain(timeouts.iter().map(String::as_str));
    settings.fold(first.to_owned(), |all, setting| format!("{all} {set} {setting};"))
}

/// Returns a query for the wait event of a leasehold statement that has not committed within
/// `threshold`.
///
/// A server process that waits for a standby or a disk keeps waiting even if its connection closes.
/// A client that kept reconnecting and writing would leave a process behind each time.
fn stalled_commit_sql(threshold: Duration) -> String {
    // On a busy machine, a process can spend this long in an ordinary flush.
    let millis = threshold.max(Duration::from_secs(2)).as_millis() as u64;

    // A role from `ALTER ROLE … SET role` cannot see the statements of the login role. The view
    // reads `wait_event` later than the other columns, so an idle process can show its old
    // statement with the wait of its next statement.
    sql!(
        "SET LOCAL ROLE NONE; \
         SELECT wait_event FROM pg_stat_activity WHERE lower(wait_event) IN ('syncrep', 'walsync', 'walwrite') \
         AND state = 'active' AND starts_with(query, {}) \
         AND query_start < statement_timestamp() - {} * interval '1 ms' LIMIT 1",
        MARKER,
        millis
    )
}

/// Returns the error for a result of [`stalled_commit_sql`].
pub(super) fn stalled_commit_error(what: &str, endpoint: &str, wait_event: &str) -> BackendError {
    let (cause, remedy) = match wait_event {
        "SyncRep" => (
            "a synchronous standby",
            "start the standby; only remove it from synchronous_standby_names if you won't promote it, \
             and none has been promoted",
        ),
        _ => ("the disk", "check the disk that holds the server's write-ahead log"),
    };

    let message =
        format!("{what}: PostgreSQL at {endpoint} cannot commit: earlier commits are waiting for {cause}");
    BackendError::new(BackendErrorKind::Unavailable, message)
        .with_remedy(BackendErrorKind::Unavailable, remedy)
}
