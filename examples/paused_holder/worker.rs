//! The work of a holder thread or process.

use std::error::Error;
use std::time::Duration;

use leasehold::{CoordinatorBuilder, LossReason, Mutex, MutexGuard, ReleaseError};
use leasehold_examples::lines::LineChannel;
use tokio::runtime::Handle;

/// The parameters of a holder.
#[derive(Clone)]
pub(crate) struct Job {
    pub(crate) url: String,
    pub(crate) ttl: Duration,
    pub(crate) lock: String,
    /// The number of increments of both stores.
    pub(crate) rounds: u32,
    /// `true` if the holder waits between reading and writing.
    pub(crate) pauses: bool,
}

impl Job {
    /// Returns the arguments for a holder process, as [`Options`](crate::options::Options) parses
    /// them.
    pub(crate) fn arguments(&self) -> Vec<String> {
        let (ttl, rounds) = (self.ttl.as_secs().to_string(), self.rounds.to_string());
        let words =
            ["--url", &self.url, "--ttl", &ttl, "--worker", &self.lock, &rounds, &self.pauses.to_string()];
        words.map(str::to_owned).into()
    }

    pub(crate) fn builder(&self) -> Result<CoordinatorBuilder, leasehold::Error> {
        Ok(leasehold::builder(&self.url)?.ttl(self.ttl))
    }
}

/// Runs the job and reports the outcome. `runtime`, if given, drives the session.
pub(crate) async fn work(job: Job, runtime: Option<Handle>, mut line: LineChannel) {
    match rounds(job, runtime, &mut line).await {
        Ok(()) => line.send("done"),
        Err(error) => line.send(format!("failed {error}")),
    }
}

async fn rounds(job: Job, runtime: Option<Handle>, line: &mut LineChannel) -> Result<(), Box<dyn Error>> {
    let mut builder = job.builder()?;
    if let Some(runtime) = runtime {
        builder = builder.runtime(runtime);
    }
    let coordinator = builder.connect().await?;
    let mutex = coordinator.mutex(&job.lock);
    line.send_and_expect("connected", "start").await?;
    for _ in 0..job.rounds {
        add_one(&mutex, job.pauses, line).await?;
    }
    coordinator.shutdown(Duration::from_secs(5)).await?;
    Ok(())
}

/// Increments both stores under the lock. Retries a rejected write under a new hold.
async fn add_one(mutex: &Mutex, pauses: bool, line: &mut LineChannel) -> Result<(), Box<dyn Error>> {
    let guard = lock(mutex, line).await?;
    let (told, say) = (guard.lost(), line.send.clone());
    let told = tokio::spawn(async move {
        match told.await {
            LossReason::Released => {}
            reason => say(format!("lost {reason}")),
        }
    });
    let unfenced = number(&line.request("unfenced read".into()).await?)?;
    let fenced = read_fenced(&guard, line).await?;
    if pauses {
        line.send_and_expect("thinking", "go on").await?;
        line.send(format!("awake {}", guard.is_held()));
    }
    // Checking the guard would not help: a pause can begin right after the check.
    line.request(format!("unfenced write {}", unfenced + 1)).await?;
    let rejected = !write_fenced(&guard, fenced + 1, line).await?;
    let released = guard.release().await;
    told.await?;
    match released {
        // Expected after a pause.
        Err(ReleaseError::Lost(_)) if pauses => {}
        released => released?,
    }
    if rejected {
        let guard = lock(mutex, line).await?;
        let fenced = read_fenced(&guard, line).await?;
        if !write_fenced(&guard, fenced + 1, line).await? {
            return Err("the retried write was rejected too".into());
        }
        guard.release().await?;
    }
    Ok(())
}

async fn lock(mutex: &Mutex, line: &LineChannel) -> Result<MutexGuard, Box<dyn Error>> {
    let guard = mutex.lock().await?;
    line.send(format!("granted {}", guard.fencing_token()));
    Ok(guard)
}

async fn read_fenced(guard: &MutexGuard, line: &mut LineChannel) -> Result<u64, Box<dyn Error>> {
    number(&line.request(format!("fenced read {}", guard.fencing_token())).await?)
}

/// Returns `true` if the store accepted the write.
async fn write_fenced(
    guard: &MutexGuard,
    value: u64,
    line: &mut LineChannel,
) -> Result<bool, Box<dyn Error>> {
    Ok(line.request(format!("fenced write {} {value}", guard.fencing_token())).await? != "stale")
}

fn number(answer: &str) -> Result<u64, Box<dyn Error>> {
    answer.parse().map_err(|_| format!("the store answers {answer:?} to a read").into())
}
