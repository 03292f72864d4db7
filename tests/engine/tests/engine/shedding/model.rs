//! A service with a capacity and a latency, and a steady stream of calls to it.

use std::ops::RangeBounds;
use std::sync::Mutex;
use std::time::Duration;

use futures::future::try_join_all;
use leasehold::memory::{Fault, MemoryService, Operation};
use leasehold::{Coordinator, CoordinatorBuilder, Error};
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::fixture::*;

/// A capacity that no test comes close to.
pub(crate) const AMPLE: u32 = 20_000;

/// The time limit of most calls.
pub(crate) const LIMIT: Duration = Duration::from_millis(500);

/// Returns a number in `(0, 1]`.
pub(crate) fn uniform(random: &SeededRng) -> f64 {
    const STEPS: u64 = 1 << 32;
    random.between(1, STEPS) as f64 / STEPS as f64
}

/// Returns an exponentially distributed duration.
pub(crate) fn exponential(random: &SeededRng, mean: Duration) -> Duration {
    mean.mul_f64(uniform(random).ln().abs())
}

/// A memory service that handles its writes one at a time. Each lock takes two of them.
pub(crate) struct Model {
    pub(crate) service: MemoryService,
}

impl Model {
    /// Starts a service that can grant `capacity` locks per second, and has no other latency.
    pub(crate) fn with_capacity(capacity: u32) -> Self {
        Self::new(move |_| capacity, |_, _| Duration::ZERO)
    }

    /// Starts a service with spare capacity.
    pub(crate) fn with_latency(
        latency: impl Fn(Duration, &SeededRng) -> Duration + Send + Sync + 'static,
    ) -> Self {
        Self::new(|_| AMPLE, latency)
    }

    /// Starts a service whose behaviour depends on the time since its start. It never replies to an
    /// enqueue for a name that contains `lost`.
    pub(crate) fn new(
        capacity: impl Fn(Duration) -> u32 + Send + Sync + 'static,
        latency: impl Fn(Duration, &SeededRng) -> Duration + Send + Sync + 'static,
    ) -> Self {
        let service = MemoryService::with_tokio_time();
        let start = Instant::now();
        let idle_at = Mutex::new(start);
        let random = SeededRng::new(1);

        service.on_call(move |call| {
            let is_lost = call.path.as_ref().is_some_and(|path| path.as_str().contains("lost"));
            match call.operation {
                Operation::Enqueue if is_lost => return Fault::DelayReply(secs(60)),
                Operation::Enqueue | Operation::Withdraw => {}
                _ => return Fault::None,
            }

            let now = Instant::now();
            let mut idle_at = idle_at.lock().unwrap();
            let begins_at = now.max(*idle_at);
            *idle_at = begins_at + secs(1) / (2 * capacity(begins_at - start));

            // Timers round up to a millisecond, which would distort a service with spare capacity.
            let backlog = millis((*idle_at - now).as_millis() as u64);
            Fault::Delay(backlog + latency(now - start, &random))
        });
        Self { service }
    }

    /// Configures a coordinator with the default timeouts.
    pub(crate) fn builder(&self) -> CoordinatorBuilder {
        Coordinator::builder(self.service.backend()).runtime(Handle::current())
    }

    pub(crate) async fn connect(&self) -> Coordinator {
        self.builder().connect().await.unwrap()
    }
}

/// How a caller asks for its lock, and how it gives up.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Call {
    Timed(Duration),
    /// Drops `lock` after this long, which tells the coordinator the least.
    Dropped(Duration),
    Untimed,
    TimedFlight(Duration),
    DroppedFlight(Duration),
}

impl Call {
    /// Returns `None` if the call was dropped.
    pub(crate) async fn make(self, coordinator: Coordinator, name: String) -> Option<Result<(), Error>> {
        let mutex = coordinator.mutex(&name);
        let flight = coordinator.single_flight(&name);
        let miss = async || Ok::<Option<()>, ()>(None);
        let load = async |_| {
            sleep(millis(20)).await;
            Ok(())
        };

        match self {
            Call::Timed(limit) => Some(mutex.try_lock_for(limit).await.map(drop)),
            Call::Dropped(limit) => Some(timeout(limit, mutex.lock()).await.ok()?.map(drop)),
            Call::Untimed => Some(mutex.lock().await.map(drop)),
            Call::TimedFlight(limit) => Some(flight.try_get_or_load_for(limit, miss, load).await.map(drop)),
            Call::DroppedFlight(limit) => {
                Some(timeout(limit, flight.get_or_load(miss, load)).await.ok()?.map(drop))
            }
        }
    }
}

/// Calls that arrive at random.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Load {
    pub(crate) call: Call,
    /// The average number of calls per second.
    pub(crate) rate: u32,
    pub(crate) duration: Duration,
    /// The lock of all calls. By default, each call has its own.
    pub(crate) name: Option<&'static str>,
}

impl Load {
    pub(crate) fn new(call: Call, rate: u32, duration: Duration) -> Self {
        Self { call, rate, duration, name: None }
    }

    pub(crate) fn start(self, coordinator: &Coordinator) -> JoinHandle<Outcomes> {
        self.spread_over(vec![coordinator.clone()])
    }

    pub(crate) fn spread_over(self, coordinators: Vec<Coordinator>) -> JoinHandle<Outcomes> {
        let label = format!("{:?} {}", self.call, self.rate);
        let random = SeededRng::for_actor(1, &label);

        tokio::spawn(async move {
            let start = Instant::now();
            let mut arrival = Duration::ZERO;
            let mut calls = Vec::new();
            while arrival < self.duration {
                if start + arrival > Instant::now() {
                    sleep_until(start + arrival).await;
                }

                let name = self.name.map_or_else(|| format!("{label} {}", calls.len()), str::to_owned);
                let call = self.call.make(random.pick(&coordinators), name);
                let begun = Instant::now();
                calls.push(tokio::spawn(async move {
                    let result = call.await;
                    Outcome { arrival, result, took: begun.elapsed() }
                }));
                arrival += exponential(&random, secs(1) / self.rate);
            }
            Outcomes(try_join_all(calls).await.unwrap())
        })
    }
}

pub(crate) struct Outcome {
    /// When the call was made, measured from the start of its load.
    pub(crate) arrival: Duration,
    pub(crate) result: Option<Result<(), Error>>,
    pub(crate) took: Duration,
}

pub(crate) struct Outcomes(pub(crate) Vec<Outcome>);

impl Outcomes {
    /// Keeps the calls that arrived in `period`.
    pub(crate) fn during(mut self, period: impl RangeBounds<Duration>) -> Self {
        self.0.retain(|outcome| period.contains(&outcome.arrival));
        assert!(!self.0.is_empty(), "no call arrived in this period");
        self
    }

    pub(crate) fn successes(&self) -> usize {
        self.0.iter().filter(|outcome| matches!(outcome.result, Some(Ok(())))).count()
    }

    pub(crate) fn failures(&self) -> usize {
        self.0.len() - self.successes()
    }

    pub(crate) fn success_percent(&self) -> usize {
        100 * self.successes() / self.0.len()
    }

    pub(crate) fn longest(&self) -> Duration {
        self.0.iter().map(|outcome| outcome.took).max().unwrap()
    }
}
