//! `leasehold bench`.

use std::time::{Duration, Instant};

use clap::Args;
use leasehold::config::parse_duration;
use leasehold::{Coordinator, Mutex};
use serde_json::json;
use tokio::task::JoinSet;

use crate::connection::{ConnectionArgs, close_session};
use crate::exit::{CliError, CliResult, Exit, OS};
use crate::output::{self, Format};

/// Quickly measure the latency and throughput of the service
///
/// In the first half of the time, a single session acquires and releases an uncontended lock. In
/// the second half, several sessions compete for the same lock. The results apply to this service
/// and this machine. The crate leasehold-bench compares leasehold with other clients.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Duration of the measurement
    #[arg(long, value_name = "TIME", default_value = "4s", value_parser = parse_duration)]
    time: Duration,
    /// Number of competing sessions in the second half
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = clap::value_parser!(u16).range(1..=256))]
    contenders: u16,
    #[command(flatten)]
    format: Format,
}

pub(crate) async fn run(connection: &ConnectionArgs, arguments: &Arguments) -> CliResult {
    let half = arguments.time / 2;
    let builder = connection.builder(None, Some("leasehold bench"))?;
    let mut coordinators = vec![builder.clone().connect().await?];
    let uncontended = measure_lock_cycles(bench_mutex(&coordinators[0], "alone"), half).await?;
    for _ in 1..arguments.contenders {
        coordinators.push(builder.clone().connect().await?);
    }
    let begun = Instant::now();
    let mut tasks = JoinSet::new();
    for coordinator in &coordinators {
        tasks.spawn(measure_lock_cycles(bench_mutex(coordinator, "together"), half));
    }
    let mut counts = Vec::new();
    while let Some(ended) = tasks.join_next().await {
        let times =
            ended.map_err(|error| CliError::new(OS, format!("a measurement task failed: {error}")))?;
        counts.push(times?.len());
    }
    let took = begun.elapsed();
    for coordinator in &coordinators {
        close_session(coordinator).await;
    }
    report(arguments, &uncontended, &counts, took)?;
    Ok(Exit::SUCCESS)
}

fn bench_mutex(coordinator: &Coordinator, what: &str) -> Mutex {
    coordinator.mutex(format!("leasehold bench/{}-{what}", std::process::id()))
}

/// Acquires and releases for `time`, at least once. Returns the sorted cycle durations.
async fn measure_lock_cycles(mutex: Mutex, time: Duration) -> Result<Vec<Duration>, CliError> {
    let (begun, mut times) = (Instant::now(), Vec::new());
    loop {
        let asked = Instant::now();
        mutex.lock().await?.release().await?;
        times.push(asked.elapsed());
        if begun.elapsed() >= time {
            times.sort_unstable();
            return Ok(times);
        }
    }
}

fn report(
    arguments: &Arguments,
    uncontended: &[Duration],
    counts: &[usize],
    took: Duration,
) -> Result<(), CliError> {
    let percentile = |percent: usize| uncontended[(uncontended.len() - 1) * percent / 100];
    let micros = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
    let total: usize = counts.iter().sum();
    #[allow(clippy::cast_precision_loss)] // the count is far below 2^52
    let per_second = total as f64 / took.as_secs_f64();
    let (least, most) =
        (counts.iter().min().copied().unwrap_or(0), counts.iter().max().copied().unwrap_or(0));
    if arguments.format.json {
        return output::json(&json!({
            "alone": {
                "locks": uncontended.len(),
                "median_us": micros(percentile(50)),
                "p99_us": micros(percentile(99)),
            },
            "together": {
                "contenders": counts.len(),
                "locks": total,
                "locks_per_second": per_second,
                "least": least,
                "most": most,
            },
        }));
    }
    output::line(&format!(
        "alone:    lock and unlock in {} µs (median), {} µs (99 %), {} samples",
        micros(percentile(50)),
        micros(percentile(99)),
        uncontended.len()
    ))?;
    output::line(&format!(
        "together: {} sessions, {per_second:.0} acquisitions per second in total; each session acquired {least} to {most} times",
        counts.len()
    ))
}
