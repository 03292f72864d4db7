//! A job that is run every two seconds, by one process of however many are started.
//!
//! The process that leads runs it. What it did goes into a database, with its token; so the
//! database rejects a leader that was succeeded and does not know it yet. How it is built and
//! started stands in the guide, on the page `starting`; `examples/fenced_job.sh` runs it.

use std::env;
use std::process::{self, Command};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use leasehold::observability::{self, Alerts};
use leasehold::{FencingToken, Held};
use metrics_exporter_prometheus::PrometheusBuilder;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::sleep;

type AnyError = Box<dyn std::error::Error + Send + Sync>;

/// Seconds from one run to the next.
const EVERY: u64 = 2;

#[tokio::main]
async fn main() -> Result<(), AnyError> {
    let port = env::var("METRICS_PORT")?.parse::<u16>()?;
    PrometheusBuilder::new().with_http_listener(([127, 0, 0, 1], port)).install()?;
    observability::describe_metrics();
    let mut sigterm = signal(SignalKind::terminate())?;

    let alerts = Alerts::new(|alert| println!("alert: {alert}"));
    let builder = leasehold::builder(&env::var("LEASEHOLD_URL")?)?;
    let coordinator = builder.alerts(alerts).connect().await?;
    println!("{}: connected", process::id());

    // Waits for its turn, and stands again if the leadership is lost. At SIGTERM it lets the
    // run that is under way come to its end; then the next process leads at once.
    let led = coordinator.election("report").lead(sigterm.recv(), lead).await?;
    coordinator.shutdown(Duration::from_secs(10)).await?;
    led.unwrap_or(Ok(()))
}

/// One leadership.
async fn lead(held: Held) -> Result<(), AnyError> {
    let (token, stop) = (held.fencing_token(), held.cancellation_token());
    println!("{}: leads, with token {token}", process::id());
    // The first touch. From here on the database takes nothing from those before.
    let mut last_due = touch(token)?;
    while let Some(last) = last_due {
        let now = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
        // The first run of all is due now; one that was missed, at once.
        let due = if last == 0 { now } else { last + EVERY };
        tokio::select! {
            () = sleep(Duration::from_secs(due.saturating_sub(now))) => {}
            () = stop.cancelled() => return Ok(()),
        }
        // Here the job does its work. If it is killed meanwhile, the next leader does it anew.
        last_due = record(token, due)?;
        if last_due.is_some() {
            println!("{}: ran what was due at {due}", process::id());
        }
    }
    println!("{}: rejected, since another one leads", process::id());
    // The service will say the same.
    held.lost().await;
    Ok(())
}

/// Which run was the last, 0 if there was none; nothing if another one has a higher token.
fn touch(token: FencingToken) -> Result<Option<u64>, AnyError> {
    sql(&format!(
        "UPDATE fence SET token = '{token}' WHERE token <= '{token}'
            RETURNING (SELECT coalesce(max(due), 0) FROM runs);"
    ))
}

/// Notes a run, in one transaction with the look at the fence; nothing if it is rejected.
fn record(token: FencingToken, due: u64) -> Result<Option<u64>, AnyError> {
    sql(&format!(
        "BEGIN IMMEDIATE;
        UPDATE fence SET token = '{token}' WHERE token <= '{token}';
        INSERT INTO runs SELECT {due}, {}, '{token}' WHERE changes() = 1 RETURNING due;
        COMMIT;",
        process::id()
    ))
}

/// What the statements return. A program of yours uses a client of its database.
fn sql(statements: &str) -> Result<Option<u64>, AnyError> {
    let database = env::var("DATABASE")?;
    let mut sqlite = Command::new("sqlite3");
    sqlite.args(["-bail", "-cmd", ".timeout 5000", &database, statements]);
    let done = sqlite.output()?;
    if !done.status.success() {
        return Err(String::from_utf8_lossy(&done.stderr).into());
    }
    let told = String::from_utf8(done.stdout)?;
    Ok(if told.trim().is_empty() { None } else { Some(told.trim().parse()?) })
}
