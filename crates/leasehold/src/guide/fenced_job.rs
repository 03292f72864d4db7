//! Runs a job every two seconds on whichever process is the leader.
//!
//! The leader records each run in a database along with its fencing token, which lets the database
//! reject a stale leader. The guide's `walkthrough` page explains this program, and
//! `tests/examples/walkthrough.sh` tests it.

use std::env;
use std::process::{self, Command};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use leasehold::observability::{self, Alerts};
use leasehold::{BoxError, FencingToken, Held};
use metrics_exporter_prometheus::PrometheusBuilder;
use tokio::time::sleep;

/// Seconds between runs.
const EVERY: u64 = 2;

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    // leasehold logs failed jobs and lost locks, so install a subscriber to see them.
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();

    let port = env::var("METRICS_PORT")?.parse::<u16>()?;
    PrometheusBuilder::new().with_http_listener(([127, 0, 0, 1], port)).install()?;
    observability::describe_metrics();
    let shutdown = leasehold::shutdown_signal();

    let alerts = Alerts::new(|alert| println!("alert: {alert}"));
    let builder = leasehold::builder(&env::var("LEASEHOLD_URL")?)?;
    let coordinator = builder.alerts(alerts).connect().await?;
    println!("{}: connected", process::id());

    // `lead` campaigns again if the job fails or the leadership is lost. On SIGTERM, the current
    // run finishes and the next process takes over immediately.
    coordinator.election("report").lead(shutdown, lead).await?;
    Ok(coordinator.shutdown(Duration::from_secs(10)).await?)
}

/// Runs the job on schedule for as long as this process is the leader.
async fn lead(held: Held) -> Result<(), BoxError> {
    let token = held.fencing_token();
    println!("{}: leads, with token {token}", process::id());

    // Raise the fence first, so that the database rejects all earlier leaders.
    let mut last_due = touch(token)?;
    while let Some(last) = last_due {
        let now = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
        // The very first run and missed runs start immediately.
        let due = if last == 0 { now } else { last + EVERY };
        held.unless_stopped(sleep(Duration::from_secs(due.saturating_sub(now)))).await?;

        // Do the work here. If this process is killed, the next leader repeats the run.
        last_due = record(token, due)?;
        if last_due.is_some() {
            println!("{}: completed the run due at {due}", process::id());
        }
    }

    println!("{}: rejected by the fence: there is a newer leader", process::id());
    Err("the token is stale".into())
}

/// Raises the fence. Returns the last run's due time (0 if none), or `None` for a stale token.
fn touch(token: FencingToken) -> Result<Option<u64>, BoxError> {
    sql(&format!(
        "UPDATE fence SET token = '{token}' WHERE token <= '{token}'
            RETURNING (SELECT coalesce(max(due), 0) FROM runs);"
    ))
}

/// Checks the fence and records a run in the same transaction. Returns `None` for a stale token.
fn record(token: FencingToken, due: u64) -> Result<Option<u64>, BoxError> {
    sql(&format!(
        "BEGIN IMMEDIATE;
        UPDATE fence SET token = '{token}' WHERE token <= '{token}';
        INSERT INTO runs SELECT {due}, {}, '{token}' WHERE changes() = 1 RETURNING due;
        COMMIT;",
        process::id()
    ))
}

/// Runs the statements and returns their output. A real program would use a database client.
fn sql(statements: &str) -> Result<Option<u64>, BoxError> {
    let database = env::var("DATABASE")?;
    let mut sqlite = Command::new("sqlite3");
    sqlite.args(["-bail", "-cmd", ".timeout 5000", &database, statements]);

    let done = sqlite.output()?;
    if !done.status.success() {
        return Err(String::from_utf8_lossy(&done.stderr).into());
    }

    let output = String::from_utf8(done.stdout)?;
    match output.trim() {
        "" => Ok(None),
        number => Ok(Some(number.parse()?)),
    }
}
