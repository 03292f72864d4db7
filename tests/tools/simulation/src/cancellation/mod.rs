//! Cancellation at every poll, for every operation that creates state.
//!
//! # Implementation
//!
//! Each case runs with each relevant call fault, on both an uncontended lock and a temporarily held
//! one. A fresh simulation drops the operation at its k-th poll, for every k until the operation
//! completes, with spurious polls between wake-ups. Some time after the operation is dropped, with
//! the session still alive:
//!
//! 1. The queues must be empty.
//! 2. The next contender must succeed at once.
//! 3. After the coordinators shut down, the service must have no session, entry, tombstone or
//!    watch.

mod cases;

use std::any::Any;
use std::fmt;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use leasehold_core::backend::RandomSource;
use leasehold_core::{Coordinator, Error};
use leasehold_memory::{Fault, MemoryService, Operation};
use leasehold_testkit::polls::poll_times;
use tokio::runtime::Handle;
use tokio::time::sleep;

use crate::run::runtime;
use crate::simulation::queues;

/// An asynchronous function of a process's coordinator.
type Action<T> = fn(&Coordinator) -> Pin<Box<dyn Future<Output = Result<T, Error>> + Send + '_>>;

/// One operation of a recipe.
struct Case {
    name: &'static str,
    /// Runs the operation on `coordinator`, with any setup, such as the acquisition before a
    /// release.
    operate: Action<()>,
    /// Makes `other` hold a conflicting lock, if the operation can wait.
    obstacle: Option<Action<Obstacle>>,
    /// Returns `true` if `other` succeeds afterwards.
    next: Action<bool>,
}

/// A guard that blocks the operation until dropped.
type Obstacle = Box<dyn Any + Send>;

/// Two processes.
struct Fixture {
    service: MemoryService,
    coordinator: Coordinator,
    other: Coordinator,
}

/// A fault of an operation's first calls.
#[derive(Debug, Clone, Copy)]
struct InjectedFault {
    operation: Option<Operation>,
    fault: Fault,
}

const REQUEST_TIMEOUT: Duration = Duration::from_millis(400);
const TTL: Duration = Duration::from_secs(20);
/// The delay between spurious polls.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
const OBSTACLE_DURATION: Duration = Duration::from_millis(70);
/// Longer than any background work.
const SETTLE_TIME: Duration = Duration::from_secs(5);
/// The number of calls that get the fault.
const FAULTY_CALLS: usize = 2;
/// More polls than any finite operation needs.
const MAX_POLLS: usize = 2000;

const INJECTED_FAULTS: [InjectedFault; 9] = {
    const fn on(operation: Operation, fault: Fault) -> InjectedFault {
        InjectedFault { operation: Some(operation), fault }
    }
    const SOME: Duration = Duration::from_millis(150);
    [
        InjectedFault { operation: None, fault: Fault::None },
        on(Operation::Enqueue, Fault::LoseReply),
        on(Operation::Enqueue, Fault::DeliverLate(SOME)),
        on(Operation::Enqueue, Fault::Delay(SOME)),
        on(Operation::Withdraw, Fault::LoseReply),
        on(Operation::Withdraw, Fault::Refuse),
        on(Operation::UpdateEntry, Fault::DelayReply(SOME)),
        on(Operation::Write, Fault::LoseReply),
        on(Operation::View, Fault::Stale),
    ]
};

/// The result of the enumeration.
#[derive(Debug, Default)]
pub struct CancellationReport {
    /// The number of tested operations.
    pub operations: usize,
    /// The number of dropped futures.
    pub cancellations: usize,
    /// Each failure, with its case.
    pub failures: Vec<String>,
}

/// Drops every operation at each of its polls.
///
/// # Panics
/// As [`run`](crate::run).
pub fn enumerate_cancellations() -> CancellationReport {
    let mut all = CancellationReport::default();
    for case in cases::all() {
        all.operations += 1;
        for injected in INJECTED_FAULTS {
            enumerate(&case, None, injected, &mut all);
            if case.obstacle.is_some() {
                enumerate(&case, case.obstacle, injected, &mut all);
            }
        }
    }
    all
}

fn enumerate(
    case: &Case,
    obstacle: Option<Action<Obstacle>>,
    injected: InjectedFault,
    all: &mut CancellationReport,
) {
    let name = case.name;
    for polls in 0.. {
        let (ended, problem) = runtime(polls as u64).block_on(drop_at(case, obstacle, injected, polls));
        if let Some(problem) = problem {
            let setting = if obstacle.is_some() { "held" } else { "free" };
            all.failures.push(format!("{name}, {setting}, {injected}, dropped at poll {polls}: {problem}"));
        }
        if ended {
            return;
        }
        all.cancellations += 1;
        if polls == MAX_POLLS {
            return all.failures.push(format!("{name}, {injected}: the operation never completes"));
        }
    }
}

/// Returns `true` if the operation completed, and any problem found afterwards.
async fn drop_at(
    case: &Case,
    obstacle: Option<Action<Obstacle>>,
    injected: InjectedFault,
    polls: usize,
) -> (bool, Option<String>) {
    let fixture = Fixture::new().await;
    if let Some(obstacle) = obstacle {
        let obstacle = obstacle(&fixture.other).await.expect("nothing is in the way");
        tokio::spawn(async move {
            sleep(OBSTACLE_DURATION).await;
            drop(obstacle);
        });
    }

    let met = AtomicUsize::new(0);
    fixture.service.on_call(move |call| {
        let is_met =
            injected.operation == Some(call.operation) && met.fetch_add(1, Ordering::Relaxed) < FAULTY_CALLS;
        if is_met { injected.fault } else { Fault::None }
    });

    let ended = poll_times((case.operate)(&fixture.coordinator), polls, POLL_INTERVAL).await.is_some();
    sleep(SETTLE_TIME).await;
    fixture.service.clear_on_call();
    (ended, fixture.problem(case).await)
}

impl Fixture {
    async fn new() -> Self {
        let service = MemoryService::with_tokio_time();
        let coordinator = connect(&service, 1).await;
        let other = connect(&service, 2).await;
        Self { service, coordinator, other }
    }

    /// Checks for leftovers of the operation.
    async fn problem(self, case: &Case) -> Option<String> {
        for path in queues() {
            let left = self.service.entries(&path);
            if !left.is_empty() {
                return Some(format!("{path}: {left:?} is left"));
            }
        }

        match tokio::time::timeout(SETTLE_TIME, (case.next)(&self.other)).await {
            Ok(Ok(true)) => {}
            Ok(failure) => return Some(format!("the next contender fails: {failure:?}")),
            Err(_) => return Some("the next contender is blocked".to_owned()),
        }

        for coordinator in [&self.coordinator, &self.other] {
            if let Err(error) = coordinator.shutdown(SETTLE_TIME).await {
                return Some(error.to_string());
            }
        }

        // If a withdrawn request is still in flight, any effect it has disappears with the session.
        sleep(SETTLE_TIME).await;
        (!self.service.is_empty()).then(|| format!("left in the end: {:?}", self.service.keys("")))
    }
}

async fn connect(service: &MemoryService, seed: u64) -> Coordinator {
    Coordinator::builder(service.backend())
        .ttl(TTL)
        .request_timeout(REQUEST_TIMEOUT)
        .runtime(Handle::current())
        .random_source(RandomSource::seeded(seed))
        .connect()
        .await
        .expect("nothing is in the way")
}

impl fmt::Display for InjectedFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.operation {
            Some(operation) => write!(f, "{operation} {:?}", self.fault),
            None => f.write_str("no fault"),
        }
    }
}

/// Enumerates an operation that leaks its guard, to test the check itself.
pub fn enumerate_a_leak() -> CancellationReport {
    let leaky = Case {
        name: "mutex lock, and forget",
        operate: |coordinator| Box::pin(async { coordinator.mutex("m0").lock().await.map(std::mem::forget) }),
        obstacle: None,
        next: |_| Box::pin(async { Ok(true) }),
    };
    let mut all = CancellationReport::default();
    enumerate(&leaky, None, INJECTED_FAULTS[0], &mut all);
    all
}
