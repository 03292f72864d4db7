//! Seeded random traffic on a `SingleFlight` of three coordinators.

use std::cell::Cell;
use std::time::Duration;

use futures::future::join_all;
use leasehold::memory::{Fault, MemoryService, Operation};
use leasehold::{Coordinator, ErrorKind};
use tokio::time::{Instant, sleep, timeout};

use crate::fixture::*;

const SEEDS: u64 = 60;

/// The time for a few requests, each with a delay of up to 3 ms.
const SLACK: Duration = Duration::from_millis(40);

type Counter = Cell<u32>;

fn count(counter: &Counter) {
    counter.set(counter.get() + 1);
}

/// Increments a counter and decrements it again when dropped.
struct Active<'a>(&'a Counter);

impl<'a> Active<'a> {
    fn new(counter: &'a Counter) -> Self {
        count(counter);
        Self(counter)
    }
}

impl Drop for Active<'_> {
    fn drop(&mut self) {
        self.0.set(self.0.get() - 1);
    }
}

#[derive(Default)]
struct Process {
    has_value: Cell<bool>,
    /// The running calls that have missed.
    missed: Counter,
    failed_loads: Counter,
}

#[derive(Default)]
struct Run {
    seed: u64,
    /// The number of processes that see a stored value: none, the loader's, or all.
    reach: usize,
    failure_permille: u64,
    processes: [Process; 3],
    calls: Counter,
    lookups: Counter,
    loads: Counter,
    /// The misses that found no earlier caller in their process.
    flights: Counter,
    /// The events that explain a hold: loads, outdated misses, failed lookups and drops.
    causes: Counter,
}

impl Run {
    async fn call(&self, coordinator: &Coordinator, process: &Process, rng: SeededRng) {
        let seed = self.seed;
        let start = Instant::now();
        let in_closures = Cell::new(Duration::ZERO);
        let _call = Active::new(&self.calls);
        let missed = Cell::new(None);

        let spend = async |time: Duration| {
            in_closures.set(in_closures.get() + time + millis(1));
            sleep(time).await;
        };

        let max_lookup = if rng.chance(50) { 700 } else { 6 };
        let lookup = async || {
            let _lookup = Active::new(&self.lookups);
            let is_hit = process.has_value.get();
            spend(rng.millis(max_lookup)).await;
            if rng.chance(self.failure_permille / 50) {
                count(&self.causes);
                return Err(());
            }

            if !is_hit {
                missed.set(missed.take().or_else(|| Some(self.first_miss(process))));
            }
            Ok(is_hit.then_some(()))
        };

        let load = async |_| {
            let _load = Active::new(&self.loads);
            assert!(self.loads.get() == 1 && !process.has_value.get(), "seed {seed}: a second load");

            count(&self.causes);
            spend(rng.millis(if self.reach == 0 { 30 } else { 600 })).await;
            if rng.chance(self.failure_permille) {
                count(&process.failed_loads);
                return Err(());
            }

            process.has_value.set(self.reach > 0);
            self.processes.iter().filter(|_| self.reach > 1).for_each(|each| each.has_value.set(true));
            Ok(())
        };

        let max_wait = rng.pick(&[None, Some(Duration::ZERO), Some(SLACK + rng.millis(300))]);
        let flight = coordinator.single_flight("one");
        let failed_before = process.failed_loads.get();
        let outcome = flight.get_or_load_in_place(max_wait, &lookup, load).await;

        match outcome {
            Ok(_) => {}
            Err(error) if error.kind() == ErrorKind::Busy => assert!(max_wait.is_some(), "seed {seed}"),
            Err(error) => {
                assert_eq!(error.kind(), ErrorKind::LoadFailed, "seed {seed}");
                assert!(process.failed_loads.get() >= failed_before + 2, "seed {seed}");
            }
        }

        let waited = start.elapsed().saturating_sub(in_closures.get());
        assert!(
            max_wait.is_none_or(|max_wait| waited <= max_wait + SLACK),
            "seed {seed}: {waited:?} for {max_wait:?}"
        );
    }

    fn first_miss<'a>(&self, process: &'a Process) -> Active<'a> {
        if process.missed.get() == 0 {
            count(&self.flights);
        }
        if process.has_value.get() {
            count(&self.causes);
        }
        Active::new(&process.missed)
    }

    /// Panics if a caller waits although the lock is free, or although no closure runs.
    async fn check_progress(&self, service: &MemoryService) {
        let mut since = Instant::now();
        loop {
            sleep(millis(1)).await;
            let closures = self.lookups.get() + self.loads.get();
            if self.calls.get() == closures || closures > 0 && entries(service) > 0 {
                since = Instant::now();
            }
            assert!(since.elapsed() <= SLACK, "seed {}: the waiters are stuck", self.seed);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn random_calls_finish_without_duplicate_loads_or_excess_enqueues() {
    for seed in 0..SEEDS {
        let rng = SeededRng::new(seed);
        let (service, coordinators) = setup::<3>().await;
        let reach = rng.pick(&[0, 1, 3, 3]);
        let failure_permille = rng.pick(&[0, 300, 800]);
        let run = Run { seed, reach, failure_permille, ..Run::default() };

        let (enqueued, enqueues) = std::sync::mpsc::channel();
        let delays = SeededRng::for_actor(seed, "service");
        service.on_call(move |call| {
            if call.operation == Operation::Enqueue {
                enqueued.send(()).unwrap();
            }
            delays.pick(&[Fault::None, Fault::Delay(delays.millis(4)), Fault::DelayReply(delays.millis(4))])
        });

        let period = rng.pick(&[1, 100, 1500]);
        let calls = (0..rng.between(2, 120)).map(async |number| {
            let rng = SeededRng::for_purpose(seed, number);
            sleep(rng.millis(period)).await;
            let at = rng.index(3);
            let lifetime = if rng.chance(150) { rng.millis(300) } else { secs(3600) };
            if timeout(lifetime, run.call(&coordinators[at], &run.processes[at], rng)).await.is_err() {
                count(&run.causes);
            }
        });

        tokio::select! {
            calls = timeout(secs(60), join_all(calls)) => assert!(calls.is_ok(), "seed {seed}: a call hangs"),
            () = run.check_progress(&service) => {}
        }

        sleep(SLACK).await;
        assert_eq!(entries(&service), 0, "seed {seed}");

        // Each time the lock is held, it costs every process a non-blocking attempt and, at worst,
        // a queue entry.
        let enqueues = enqueues.try_iter().count();
        let max_enqueues = run.flights.get() + 6 * run.causes.get() + 6;
        assert!(
            enqueues <= max_enqueues as usize,
            "seed {seed}: {enqueues} enqueues, at most {max_enqueues}"
        );
    }
}
