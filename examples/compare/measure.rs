//! Measures the latency and throughput of one service.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use leasehold::backend::Capabilities;
use leasehold::{Coordinator, Error};
use tokio::task::JoinSet;

/// The results for a service.
pub(crate) struct Measurement {
    pub(crate) backend: String,
    pub(crate) capabilities: Capabilities,
    pub(crate) lock_p50: Duration,
    pub(crate) lock_p99: Duration,
    pub(crate) pair_p50: Duration,
    pub(crate) handoffs_per_second: f64,
    /// T: the median time it takes for all N nodes to acquire the lock once.
    pub(crate) last_grant: Duration,
    /// L = N/T.
    pub(crate) throughput: f64,
}

/// Returns the number of rounds per contending worker, which is also the number of samples of T.
pub(crate) fn contended_rounds(rounds: usize, workers: usize) -> usize {
    (rounds / workers).max(10)
}

pub(crate) async fn measure(
    name: &str,
    url: &str,
    workers: usize,
    rounds: usize,
) -> Result<Measurement, Error> {
    // Unique names keep concurrent runs out of the measured queues.
    let run = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
    let mut coordinators = Vec::new();
    for _ in 0..workers {
        coordinators.push(leasehold::connect(url).await?);
    }

    let (mut locks, mut pairs) =
        measure_uncontended(&coordinators[0], &format!("alone-{run}"), rounds).await?;

    let lock = format!("together-{run}");
    let contended = contended_rounds(rounds, workers);
    // Warm up the queue's directory, the watch streams and the server's JIT compiler, if any.
    measure_contended(&coordinators, &lock, contended).await?;
    let handoffs = measure_contended(&coordinators, &lock, contended).await?;

    let mut last_grants = Vec::new();
    for _ in 0..contended {
        let contention = measure_contended(&coordinators, &lock, 1).await?;
        last_grants.push(contention.last_grant);
    }
    let last_grant = percentile(&mut last_grants, 50);

    let capabilities = coordinators[0].capabilities();
    for coordinator in coordinators {
        coordinator.shutdown(Duration::from_secs(5)).await?;
    }

    Ok(Measurement {
        backend: name.to_owned(),
        capabilities,
        lock_p50: percentile(&mut locks, 50),
        lock_p99: percentile(&mut locks, 99),
        pair_p50: percentile(&mut pairs, 50),
        handoffs_per_second: (workers * contended) as f64 / handoffs.last_release.as_secs_f64(),
        last_grant,
        throughput: workers as f64 / last_grant.as_secs_f64(),
    })
}

/// Measures how long a single worker takes to acquire the lock, and to acquire and release it.
async fn measure_uncontended(
    coordinator: &Coordinator,
    lock: &str,
    rounds: usize,
) -> Result<(Vec<Duration>, Vec<Duration>), Error> {
    let mutex = coordinator.mutex(lock);
    let mut locks = Vec::new();
    let mut pairs = Vec::new();

    let warm_up_rounds = rounds / 10;
    for round in 0..warm_up_rounds + rounds {
        let start = Instant::now();
        let guard = mutex.lock().await?;
        let locked = start.elapsed();
        guard.release().await?;

        if round >= warm_up_rounds {
            locks.push(locked);
            pairs.push(start.elapsed());
        }
    }
    Ok((locks, pairs))
}

/// Timings for a contended run, measured from its start.
struct Contention {
    last_grant: Duration,
    last_release: Duration,
}

/// Makes every coordinator acquire the same lock `rounds` times.
async fn measure_contended(
    coordinators: &[Coordinator],
    lock: &str,
    rounds: usize,
) -> Result<Contention, Error> {
    let start = Instant::now();
    let mut workers = JoinSet::new();
    for coordinator in coordinators {
        let mutex = coordinator.mutex(lock);
        workers.spawn(async move {
            let mut last_grant = Duration::ZERO;
            for _ in 0..rounds {
                let guard = mutex.lock().await?;
                last_grant = start.elapsed();
                guard.release().await?;
            }
            Ok::<_, Error>(last_grant)
        });
    }

    let mut last_grant = Duration::ZERO;
    for granted in workers.join_all().await {
        last_grant = last_grant.max(granted?);
    }
    Ok(Contention { last_grant, last_release: start.elapsed() })
}

fn percentile(times: &mut [Duration], percent: usize) -> Duration {
    times.sort_unstable();
    let rank = times.len() * percent / 100;
    times[rank.min(times.len() - 1)]
}
