//! The work of a worker process or thread.
//!
//! - A worker reports `leads TOKEN`, `begins TICK`, and finally `ended` or `failed WHY`.
//! - The request `next TOKEN` returns `TOKEN TICK MILLISECONDS`: the next tick and its delay.
//! - The request `done TOKEN TICK` returns `TOKEN logged`.
//! - A request with a stale token returns `TOKEN stale`.

use std::error::Error;
use std::future::Future;
use std::time::Duration;

use leasehold::{CoordinatorBuilder, FencingToken, Held};
use leasehold_examples::child_process::{self, ChildProcess};
use leasehold_examples::lines::LineChannel;
use tokio::sync::Mutex;
use tokio::time::sleep;

/// The requested TTL of all sessions.
pub(crate) const TTL: Duration = Duration::from_secs(3);

/// The duration of a tick's work.
const WORK: Duration = Duration::from_millis(30);

/// The parameters of a worker.
#[derive(Clone)]
pub(crate) struct Job {
    pub(crate) url: String,
    pub(crate) election: String,
}

impl Job {
    /// Returns the arguments for a worker process.
    pub(crate) fn arguments(&self) -> Vec<String> {
        ["--url", &self.url, "--worker", &self.election].map(str::to_owned).into()
    }

    pub(crate) fn builder(&self) -> Result<CoordinatorBuilder, leasehold::Error> {
        Ok(leasehold::builder(&self.url)?.ttl(TTL))
    }
}

/// Runs a worker process.
pub(crate) async fn main(job: Job) -> Result<(), Box<dyn Error>> {
    let terminated = child_process::terminated()?;
    let builder = job.builder()?;
    work(job, builder, terminated, ChildProcess::parent_channel()?).await;
    Ok(())
}

/// Runs the job until `stop` resolves, and reports the outcome.
pub(crate) async fn work(job: Job, builder: CoordinatorBuilder, stop: impl Future, line: LineChannel) {
    let say = line.send.clone();
    match campaign(job, builder, stop, line).await {
        Ok(()) => say("ended".into()),
        Err(error) => say(format!("failed {error}")),
    }
}

async fn campaign(
    job: Job,
    builder: CoordinatorBuilder,
    stop: impl Future,
    line: LineChannel,
) -> Result<(), Box<dyn Error>> {
    let coordinator = builder.connect().await?;
    let election = coordinator.election(&job.election).proclaiming(std::process::id().to_string());
    let line = Mutex::new(line);
    // Campaigns again after a loss. On `stop`, waits for the current tick to finish.
    if let Some(ticks) = election.lead(stop, |held| ticks(held, &line)).await? {
        ticks?;
    }
    Ok(coordinator.shutdown(Duration::from_secs(5)).await?)
}

/// Runs ticks during a leadership.
async fn ticks(held: Held, line: &Mutex<LineChannel>) -> Result<(), Box<dyn Error>> {
    let (line, token, stop) = (&mut *line.lock().await, held.fencing_token(), held.cancellation_token());
    line.send(format!("leads {token}"));
    while !stop.is_cancelled() {
        let next = query_log(line, token, format!("next {token}")).await?;
        let Some((tick, due)) = next.split_once(' ') else {
            // The token is stale. Wait until leasehold reports the loss too.
            held.lost().await;
            break;
        };
        tokio::select! {
            () = sleep(Duration::from_millis(due.parse()?)) => {}
            () = stop.cancelled() => break,
        }
        // Only a loss of the leadership interrupts a tick.
        line.send(format!("begins {tick}"));
        sleep(WORK).await;
        query_log(line, token, format!("done {token} {tick}")).await?;
    }
    Ok(())
}

/// Sends a request and returns the reply. Skips late replies to earlier leaderships.
async fn query_log(
    line: &mut LineChannel,
    token: FencingToken,
    question: String,
) -> Result<String, Box<dyn Error>> {
    let mut answer = line.request(question).await?;
    loop {
        match answer.split_once(' ') {
            Some((to, answer)) if to == token.to_string() => return Ok(answer.into()),
            _ => answer = line.receive().await?,
        }
    }
}
