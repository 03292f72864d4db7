//! The server reports that `leasehold doctor` prints. All queries are read-only.

use std::str::FromStr;
use std::time::{Duration, SystemTime};

use futures_util::future::join_all;
use leasehold_core::backend::{BackendError, BackendErrorKind, ClockSkew, Finding, ServerReport, Severity};
use tokio::time::timeout;
use tokio_postgres::{Client, SimpleQueryRow};

use crate::config::PostgresConfig;
use crate::connection::dialer::{Dialer, Role, first_row};
use crate::connection::route::{Route, Server};
use crate::connection::settings::SEARCH_PATH;
use crate::error::{Idempotency, backend_error, corrupt};
use crate::layout::crash_warning;
use crate::reply::STALE_SEQUENCE_REMEDY;
use crate::schema::owner_check_sql;

const WHAT: &str = "diagnosis";

/// The number of free connections below which a few more sessions would lock out the application.
const MIN_FREE_CONNECTIONS: i64 = 10;

/// Queries the server's state. An ordinary role can't see `sync_state` or the timestamps of other
/// roles' transactions, but it can see their `backend_xmin`. A physical standby isn't connected to
/// any database. The connection running this query is counted as free.
const STATE: &str = "
WITH clients AS (SELECT * FROM pg_stat_activity WHERE datid IS NOT NULL AND usesysid IS NOT NULL),
     standbys AS (SELECT sync_state FROM pg_stat_replication JOIN pg_stat_activity USING (pid) WHERE datid IS NULL)
SELECT split_part(current_setting('server_version'), ' ', 1) AS version,
    (extract(epoch FROM clock_timestamp()) * 1e6)::bigint AS micros,
    current_setting('fsync') AS fsync,
    current_setting('full_page_writes') AS full_page_writes,
    CASE current_setting('synchronous_standby_names') WHEN '' THEN '0' ELSE coalesce(
        substring(current_setting('synchronous_standby_names') FROM '([0-9]+)[[:space:]]*[(]'), '1')
    END AS awaited_standbys,
    (SELECT count(*) FROM standbys) AS standbys,
    (SELECT count(*) FROM standbys WHERE sync_state = 'async') AS asynchronous_standbys,
    least(
        current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int
            - (SELECT count(*) FROM clients),
        (SELECT rolconnlimit - (SELECT count(*) FROM clients WHERE usename = rolname)
            FROM pg_roles WHERE rolname = session_user AND rolconnlimit >= 0 AND NOT rolsuper),
        (SELECT datconnlimit - (SELECT count(*) FROM clients WHERE datid = d.oid)
            FROM pg_database d WHERE datname = current_database() AND datconnlimit >= 0)
    ) + 1 AS free_connections,
    (SELECT pid FROM clients
        WHERE datname = current_database() AND coalesce(backend_xmin, backend_xid) IS NOT NULL
            AND (greatest(age(backend_xmin), age(backend_xid)) >= 10000 OR xact_start < now() - interval '1 minute')
        ORDER BY greatest(age(backend_xmin), age(backend_xid)) DESC LIMIT 1) AS old_transaction,
    (SELECT count(*) FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
        WHERE nspname = 'leasehold' AND relname = 'revision') AS sequences";

/// Returns a row if the sequence is behind. The statement reads the sequence after taking its
/// snapshot, so a concurrent write cannot cause a false positive.
const SEQUENCE_BEHIND: &str = "SELECT FROM leasehold.revision WHERE last_value < greatest(
    (SELECT max(version) FROM leasehold.registers), (SELECT max(version) FROM leasehold.entries))";

/// Returns a report for each server. Each server has `time_limit` to answer.
pub(crate) async fn server_reports(dialer: &Dialer, time_limit: Duration) -> Vec<ServerReport> {
    let report = |server| server_report(dialer, server, time_limit);

    let mut routes = Vec::new();
    for route in dialer.routes() {
        routes.push(async move {
            match route {
                Route::Tcp(endpoints) => endpoints.reports(time_limit, |at| report(Server::Tcp(at))).await,
                Route::Unix(path) => vec![report(Server::Unix(path.clone())).await],
            }
        });
    }

    join_all(routes).await.concat()
}

async fn server_report(dialer: &Dialer, server: Server, time_limit: Duration) -> ServerReport {
    let mut report = ServerReport::new(server.to_string());
    let inspected = timeout(time_limit, inspect(dialer, &server, &mut report)).await.unwrap_or_else(|_| {
        let message = format!("{WHAT}: PostgreSQL at {server} did not answer within {time_limit:?}");
        Err(BackendError::new(BackendErrorKind::Unavailable, message))
    });

    if let Err(error) = inspected {
        report.findings.push(Finding::from_error(error));
    }
    report.findings.sort_by_key(|finding| std::cmp::Reverse(finding.severity));
    report
}

async fn inspect(dialer: &Dialer, server: &Server, report: &mut ServerReport) -> Result<(), BackendError> {
    let (dialed, role) = dialer.dial_server(WHAT, server, &drop).await?;

    let sent_at = SystemTime::now();
    let state = first_row(&dialed.client, &format!("SET LOCAL {SEARCH_PATH}; {STATE}")).await;
    let state = state.map_err(|error| backend_error(WHAT, &report.endpoint, error, Idempotency::ReadOnly))?;
    let state = State { row: state.ok_or_else(|| corrupt(WHAT))? };

    let time = SystemTime::UNIX_EPOCH + Duration::from_micros(state.get("micros")?);
    report.clock_skew = Some(ClockSkew::measure(time, sent_at, SystemTime::now()));
    report.version = Some(state.get("version")?);
    let name = match role {
        Role::Primary => "primary",
        Role::ReadOnly => "read-only",
        Role::Standby => "standby",
    };
    report.role = Some(name.to_owned());

    if dialed.is_pooled {
        report.findings.push(Finding::new(
            Severity::Note,
            "a connection pooler is in front of the server, so waiters poll instead of being notified",
            "for faster handoffs, connect directly",
        ));
    }
    report.findings.extend(load_findings(&state)?);

    if role != Role::Standby {
        report.findings.extend(durability_findings(&state, dialer.config())?);

        let has_sequence = state.get::<u32>("sequences")? > 0;
        if has_sequence {
            let finding = sequence_finding(&dialed.client).await;
            report.findings.extend(finding);
        }
    }
    Ok(())
}

/// The row of [`STATE`].
struct State {
    row: SimpleQueryRow,
}

impl State {
    /// Returns an error if the column is missing or NULL.
    fn get<T: FromStr>(&self, column: &str) -> Result<T, BackendError> {
        let Ok(Some(text)) = self.row.try_get(column) else { return Err(corrupt(WHAT)) };
        text.parse().map_err(|_| corrupt(WHAT))
    }
}

fn durability_findings(state: &State, config: &PostgresConfig) -> Result<Vec<Finding>, BackendError> {
    let mut findings = Vec::from_iter(crash_warning(&state.row));
    let awaited: u32 = state.get("awaited_standbys")?;
    let standbys: u32 = state.get("standbys")?;
    // A standby can lag even if it is listed, unless each commit waits for all of them.
    let can_lag = standbys > awaited || state.get::<u32>("asynchronous_standbys")? > 0;

    if config.has_synchronous_replicas() && awaited == 0 {
        findings.push(Finding::new(
            Severity::Problem,
            "synchronous_replicas=true, but the server has no synchronous standby configured",
            "set synchronous_standby_names; only remove the option if a failover may lose recent writes",
        ));
    } else if awaited > 0 && standbys == 0 {
        findings.push(Finding::new(
            Severity::Warning,
            "commits wait for a synchronous standby, but no standby is connected",
            "start the standby; only clear synchronous_standby_names if you won't promote that standby, \
             and none has been promoted",
        ));
    } else if can_lag {
        let harm = if config.accepts_data_loss() {
            "completed jobs can run again and, with accept_data_loss=true, a lock can get two holders"
        } else {
            "completed jobs can run again"
        };
        findings.push(Finding::new(
            Severity::Warning,
            format!("commits don't wait for every standby: promoting one can lose recent writes, so {harm}"),
            "only promote a standby that has confirmed every commit, or make synchronous_standby_names \
             wait for all of them, as in FIRST 2 (a, b)",
        ));
    }
    Ok(findings)
}

fn load_findings(state: &State) -> Result<Vec<Finding>, BackendError> {
    let mut findings = Vec::new();

    let free = state.get::<i64>("free_connections")?.max(0);
    if free < MIN_FREE_CONNECTIONS {
        findings.push(Finding::new(
            Severity::Warning,
            format!("free connections for this user: {free}; each session needs two"),
            "raise max_connections or the CONNECTION LIMIT, or connect through a pooler and give leasehold its own pool",
        ));
    }

    if let Ok(pid) = state.get::<u32>("old_transaction") {
        findings.push(Finding::new(
            Severity::Warning,
            format!(
                "an old transaction in process {pid} is retaining dead rows and bloating the lock tables"
            ),
            format!("end the transaction, if necessary with SELECT pg_terminate_backend({pid})"),
        ));
    }
    Ok(findings)
}

/// Ignores errors, because opening a session reports a missing privilege or table.
async fn sequence_finding(client: &Client) -> Option<Finding> {
    let query = format!("SET LOCAL {SEARCH_PATH}; {}{SEQUENCE_BEHIND}", owner_check_sql());
    let Ok(Some(_)) = first_row(client, &query).await else { return None };

    Some(Finding::new(
        Severity::Problem,
        "the leasehold.revision sequence is behind the stored versions, which can happen after \
         logical replication",
        STALE_SEQUENCE_REMEDY,
    ))
}
