//! Cancellation at every poll, for every operation that creates state.
//!
//! # Implementation
//!
//! For each case of the table, each setting (free, or held by somebody else for a while) and each fault of the calls that matter, the operation is made
//! in a simulation of its own and dropped at its k-th poll, for every k until it ends by itself. Spurious polls come between the
//! wake-ups. After each drop, some time later and with the session still alive:
//!
//! 1. nothing is left in the queues;
//! 2. the next contender gets what it asks for, at once;
//! 3. when the coordinators are shut down the service is empty: no session, no entry, no tombstone, no watch.

mod cases;

use std::any::Any;
use std::fmt;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use leasehold_core::{Coordinator, RandomSource};
use leasehold_memory::{Fault, MemoryService, Operation};
use leasehold_testkit::polls::poll_times;
use tokio::runtime::Handle;
use tokio::time::sleep;

use crate::run::runtime;
use crate::simulation::queues;

type OperationFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// One operation of a recipe.
struct Case {
    recipe: &'static str,
    operation: &'static str,
    /// Makes the operation by `node`, and what belongs to it: a release, where it is the release that is asked about.
    operate: fn(Fixture) -> OperationFuture<()>,
    /// What `other` has meanwhile that is in its way, if it waits.
    obstacle: Option<fn(Fixture) -> OperationFuture<Obstacle>>,
    /// Whether the next one, `other`, gets what it asks for.
    next: fn(Fixture) -> OperationFuture<bool>,
}

/// Gone when it is dropped.
type Obstacle = Box<dyn Any + Send>;

/// Two processes.
#[derive(Clone)]
struct Fixture {
    service: MemoryService,
    node: Coordinator,
    other: Coordinator,
}

/// What goes wrong with the first calls of an operation.
#[derive(Debug, Clone, Copy)]
struct InjectedFault {
    operation: Option<Operation>,
    fault: Fault,
}

const REQUEST_TIMEOUT: Duration = Duration::from_millis(400);
const TTL: Duration = Duration::from_secs(20);
/// Between spurious polls.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How long the obstacle is there.
const OBSTACLE_DURATION: Duration = Duration::from_millis(70);
/// Longer than everything that goes on in the background.
const SETTLE_TIME: Duration = Duration::from_secs(5);
/// How many calls of a kind go wrong.
const FAULTY_CALLS: usize = 2;
/// More polls than any operation takes that ends.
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
        on(Operation::Contenders, Fault::Stale),
    ]
};

/// What was enumerated.
#[derive(Debug, Default)]
pub struct CancellationReport {
    /// The operations.
    pub operations: usize,
    /// How many futures were dropped at one of their polls.
    pub cancellations: usize,
    /// What was left, and where.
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
        for obstacle in [None, case.obstacle] {
            for injected in INJECTED_FAULTS {
                enumerate(&case, obstacle, injected, &mut all);
            }
            if case.obstacle.is_none() {
                break;
            }
        }
    }
    all
}

fn enumerate(
    case: &Case,
    obstacle: Option<fn(Fixture) -> OperationFuture<Obstacle>>,
    injected: InjectedFault,
    all: &mut CancellationReport,
) {
    for polls in 0.. {
        let (ended, problem) = runtime(polls as u64).block_on(drop_at(case, obstacle, injected, polls));
        if let Some(problem) = problem {
            let setting = if obstacle.is_some() { "held" } else { "free" };
            all.failures.push(format!("{case}, {setting}, {injected}, dropped at poll {polls}: {problem}"));
        }
        if ended {
            return;
        }
        all.cancellations += 1;
        if polls == MAX_POLLS {
            return all.failures.push(format!("{case}, {injected}: it does not end"));
        }
    }
}

/// Whether the operation ended by itself, and what it left.
async fn drop_at(
    case: &Case,
    obstacle: Option<fn(Fixture) -> OperationFuture<Obstacle>>,
    injected: InjectedFault,
    polls: usize,
) -> (bool, Option<String>) {
    let fixture = Fixture::new().await;
    if let Some(obstacle) = obstacle {
        let obstacle = obstacle(fixture.clone()).await;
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
    let ended = poll_times((case.operate)(fixture.clone()), polls, POLL_INTERVAL).await.is_some();
    sleep(SETTLE_TIME).await;
    fixture.service.clear_on_call();
    (ended, fixture.problem(case).await)
}

impl Fixture {
    async fn new() -> Self {
        let service = MemoryService::with_tokio_time();
        let node = connect(&service, 1).await;
        let other = connect(&service, 2).await;
        Self { service, node, other }
    }

    /// What is left of the operation.
    async fn problem(self, case: &Case) -> Option<String> {
        for path in queues() {
            let left = self.service.entries(&path);
            if !left.is_empty() {
                return Some(format!("{path}: {left:?} is left"));
            }
        }
        let next = tokio::time::timeout(SETTLE_TIME, (case.next)(self.clone())).await;
        match next {
            Ok(true) => {}
            Ok(false) => return Some("the next one does not get it".to_owned()),
            Err(_) => return Some("the next one waits".to_owned()),
        }
        for coordinator in [&self.node, &self.other] {
            if let Err(error) = coordinator.shutdown(SETTLE_TIME).await {
                return Some(error.to_string());
            }
        }
        // What a withdrawn request on its way might still do goes with the session.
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

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.recipe, self.operation)
    }
}

impl fmt::Display for InjectedFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.operation {
            Some(operation) => write!(f, "{operation} {:?}", self.fault),
            None => f.write_str("no trouble"),
        }
    }
}

/// The check checked: the same of an operation that leaks what it has locked.
pub fn enumerate_a_leak() -> CancellationReport {
    let leaky = Case {
        recipe: "mutex",
        operation: "lock, and forget",
        operate: |fixture| {
            Box::pin(async move {
                std::mem::forget(fixture.node.mutex("m0").lock().await);
            })
        },
        obstacle: None,
        next: |_scene| Box::pin(async { true }),
    };
    let mut all = CancellationReport::default();
    enumerate(&leaky, None, INJECTED_FAULTS[0], &mut all);
    all
}
