//! A replica: a lock per user, a leader loop, a status endpoint, a nightly job and a shutdown.

use std::error::Error;
use std::time::Duration;

use axum::Router;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::routing::{get, post};
use leasehold::{CancellationToken, Coordinator, ErrorKind, OptionalExt, Timetable};
use tokio::net::TcpListener;
use tokio::time::{interval, sleep};

/// Serves requests until `shutdown` is cancelled. Then finishes the work and hands the locks over.
pub(crate) async fn run(
    coordinator: Coordinator,
    listener: TcpListener,
    shutdown: CancellationToken,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    let address = listener.local_addr()?.to_string();
    println!("{address} listens");

    let routes = Router::new()
        .route("/users/{id}/export", post(export))
        .route("/report", post(report_now))
        .route("/status", get(status))
        .with_state(coordinator.clone());
    let server = axum::serve(listener, routes).with_graceful_shutdown(shutdown.clone().cancelled_owned());

    tokio::try_join!(
        async { server.await.map_err(Box::<dyn Error + Send + Sync>::from) },
        async { Ok(lead(&coordinator, address.clone(), &shutdown).await?) },
        async { Ok(run_nightly_job(&coordinator, &address, &shutdown).await?) },
    )?;

    // The coordinator stops last, because the requests in progress still need their locks.
    coordinator.shutdown(Duration::from_secs(10)).await?;
    println!("{address} has stopped");
    Ok(())
}

/// Exports a user's data, unless any replica is doing so for more than another 500 ms.
async fn export(State(coordinator): State<Coordinator>, Path(id): Path<u64>) -> Result<String, Refusal> {
    let mutex = coordinator.mutex(format!("user/{id}"));
    // The timeout limits only the wait. A timeout around `with` would interrupt the work.
    let locked = mutex.try_lock_for(Duration::from_millis(500)).await;
    let Some(guard) = locked.optional().map_err(unavailable)? else {
        return Err((StatusCode::CONFLICT, format!("user {id} is busy\n")));
    };

    // axum drops the handler if the client disconnects. A spawned task continues.
    let exported = tokio::spawn(guard.with(async move |held| {
        sleep(Duration::from_secs(2)).await; // writes to storage that checks the token
        format!("exported user {id} with token {}\n", held.fencing_token())
    }));
    exported.await.expect("the export does not panic").map_err(unavailable)
}

type Refusal = (StatusCode, String);

/// Answers for an unreachable service or a lost lock.
fn unavailable(error: leasehold::Error) -> Refusal {
    (StatusCode::SERVICE_UNAVAILABLE, format!("{error}\n"))
}

/// Reads the local deadline, so the answer is right even directly after a pause of the process.
async fn status(State(coordinator): State<Coordinator>) -> &'static str {
    if coordinator.election("web").is_leader() { "leader\n" } else { "follower\n" }
}

/// Does periodic work while this replica leads, and campaigns again after an error or a loss.
async fn lead(
    coordinator: &Coordinator,
    address: String,
    shutdown: &CancellationToken,
) -> Result<(), leasehold::Error> {
    let election = coordinator.election("web").value(address.clone());
    let leading = election.lead(shutdown.cancelled(), async move |held| {
        println!("{address} leads with token {}", held.fencing_token());

        let mut ticks = interval(Duration::from_secs(10));
        loop {
            held.unless_stopped(ticks.tick()).await?;
            println!("{address} removes old exports");
        }
    });
    leading.await
}

/// Takes part in a nightly job. Another replica retries a failed run.
async fn run_nightly_job(
    coordinator: &Coordinator,
    address: &str,
    shutdown: &CancellationToken,
) -> Result<(), leasehold::Error> {
    let timetable = Timetable::cron("30 2 * * *", "Europe/Berlin")?;
    let report = coordinator.schedule("nightly report", timetable.clone()).timeout(Duration::from_secs(3600));

    let running = report.run(shutdown.cancelled(), async |run| {
        println!("{address} writes the report of {}", timetable.format_time(run.due()));
        Ok(())
    });
    running.await
}

/// Starts the nightly job at once, on the replica that leads the job.
async fn report_now(State(coordinator): State<Coordinator>) -> Result<StatusCode, Refusal> {
    match coordinator.admin().run_now("nightly report").await {
        Ok(()) => Ok(StatusCode::ACCEPTED),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(StatusCode::NOT_FOUND),
        Err(error) => Err(unavailable(error)),
    }
}
