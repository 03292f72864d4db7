//! The example `work_queue`. A payload says what the work does.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use leasehold::memory::{Fault, MemoryService, Operation};
use leasehold::{CancellationToken, Coordinator, ErrorKind, Held};
use leasehold_testkit::soon;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::queue::{Put, Task, WorkQueue};
use super::{MINUTE, connect};
use crate::processes::process::{Service, on_every_service};

on_every_service!(every_task_completes_after_a_failed_first_attempt);

/// The tasks that have started, and the tasks that have returned `Ok`.
#[derive(Default)]
struct Runs {
    started: Vec<Task>,
    done: Vec<Task>,
}

#[derive(Clone, Default)]
struct Workers {
    runs: watch::Sender<Runs>,
    shutdown: CancellationToken,
}

impl Workers {
    fn start(&self, coordinator: &Coordinator) -> tokio::task::JoinHandle<()> {
        let queue = WorkQueue::new(coordinator, "q");
        let Self { runs, shutdown } = self.clone();
        let work = async move |task: Task, _held| {
            runs.send_modify(|runs| runs.started.push(task.clone()));
            match task.payload.as_str() {
                "fail" => return Err("failed".into()),
                "fail once" if task.attempt == 1 => return Err("failed".into()),
                "flaky" if task.attempt == 1 && task.key.ends_with('0') => return Err("failed".into()),
                "panic" => std::panic::resume_unwind(Box::new("panicked")),
                "hang" => pending().await,
                payload if payload.starts_with("slow") => sleep(MINUTE / 2).await,
                _ => {}
            }
            runs.send_modify(|runs| runs.done.push(task));
            Ok(())
        };
        tokio::spawn(async move { queue.run(shutdown.cancelled(), work).await.unwrap() })
    }

    async fn until(&self, condition: impl Fn(&Runs) -> bool) {
        let mut runs = self.runs.subscribe();
        timeout(30 * MINUTE, runs.wait_for(condition)).await.expect("the workers are stuck").unwrap();
    }

    fn done_payloads(&self) -> Vec<String> {
        self.runs.borrow().done.iter().map(|task| task.payload.clone()).collect()
    }
}

fn distinct_keys(tasks: &[Task]) -> usize {
    tasks.iter().map(|task| &task.key).collect::<BTreeSet<_>>().len()
}

async fn put(coordinator: &Coordinator, key: impl ToString, payload: &str) {
    assert_eq!(WorkQueue::new(coordinator, "q").put(&key.to_string(), payload).await.unwrap(), Put::Stored);
}

async fn every_task_completes_after_a_failed_first_attempt(service: Service) {
    let producer = connect(&service).await;
    let workers = Workers::default();
    let first = workers.start(&connect(&service).await);
    let second = workers.start(&connect(&service).await);

    for key in 0..32 {
        put(&producer, key, "fail once").await;
    }
    soon(workers.until(|runs| distinct_keys(&runs.done) == 32)).await;

    workers.shutdown.cancel();
    tokio::try_join!(first, second).unwrap();
}

#[tokio::test(start_paused = true)]
async fn put_replaces_a_pending_task_but_queues_behind_a_running_one() {
    let (_service, coordinator) = MemoryService::for_test().await;
    let workers = Workers::default();
    workers.start(&coordinator);

    put(&coordinator, "a", "slow 1").await;
    workers.until(|runs| runs.started.len() == 1).await;
    put(&coordinator, "a", "slow 2").await;
    put(&coordinator, "a", "slow 1").await;
    sleep(10 * MINUTE).await;

    assert_eq!(workers.done_payloads(), ["slow 1", "slow 1"]);
}

#[tokio::test(start_paused = true)]
async fn each_lane_starts_tasks_in_fifo_order() {
    let (_service, coordinator) = MemoryService::for_test().await;
    for key in (0..200).rev() {
        put(&coordinator, key, "").await;
    }

    // Each lane has its own lock, so the name of the hold tells the lanes apart.
    let (lanes, mut started) = watch::channel(BTreeMap::<String, Vec<u32>>::new());
    let all_started = started.wait_for(|lanes| lanes.values().flatten().count() == 200);
    let work = async move |task: Task, held: Held| {
        let key = task.key.parse()?;
        lanes.send_modify(|lanes| lanes.entry(held.name().to_owned()).or_default().push(key));
        Ok(())
    };
    soon(WorkQueue::new(&coordinator, "q").run(all_started, work)).await.unwrap();

    let lanes = started.borrow();
    assert_eq!(lanes.len(), 16);
    assert!(lanes.values().all(|keys| keys.is_sorted_by(|earlier, later| earlier > later)), "{lanes:?}");
}

#[tokio::test(start_paused = true)]
async fn failing_or_hung_tasks_are_retried_without_blocking_their_lane() {
    let (_service, coordinator) = MemoryService::for_test().await;
    for payload in ["fail", "panic", "hang"] {
        put(&coordinator, payload, payload).await;
    }
    for key in 0..200 {
        put(&coordinator, key, "").await;
    }

    let workers = Workers::default();
    workers.start(&coordinator);
    workers.until(|runs| runs.done.len() == 200).await;
    for key in ["fail", "panic", "hang"] {
        workers.until(|runs| runs.started.iter().any(|task| task.key == key && task.attempt == 5)).await;
    }

    assert_eq!(workers.runs.borrow().done.len(), 200);
    assert!(coordinator.status().borrow().last_failure.is_some());
}

#[tokio::test(start_paused = true)]
async fn scattered_failures_hardly_delay_a_backlog() {
    let (_service, coordinator) = MemoryService::for_test().await;
    for key in 0..1_600 {
        put(&coordinator, key, "flaky").await;
    }

    let workers = Workers::default();
    workers.start(&coordinator);
    sleep(MINUTE / 20).await;
    assert_eq!(workers.runs.borrow().done.len(), 1_600);
}

#[tokio::test(start_paused = true)]
async fn adding_a_worker_does_not_interrupt_tasks() {
    let (service, coordinator) = MemoryService::for_test().await;
    for key in 0..50 {
        put(&coordinator, key, "slow").await;
    }

    let workers = Workers::default();
    workers.start(&coordinator);
    workers.until(|runs| runs.started.len() >= 10).await;
    workers.start(&service.backend().connect().await.unwrap());
    workers.until(|runs| runs.done.len() == 50).await;
    assert_eq!(workers.runs.borrow().started.len(), 50);
}

#[tokio::test(start_paused = true)]
async fn task_is_retried_after_its_worker_dies() {
    let (service, coordinator) = MemoryService::for_test().await;
    let backend = service.backend();
    let workers = Workers::default();
    workers.start(&backend.connect().await.unwrap());
    put(&coordinator, "a", "slow").await;
    workers.until(|runs| runs.started.len() == 1).await;

    backend.cut();
    workers.start(&coordinator);
    sleep(10 * MINUTE).await;

    let attempts: Vec<_> = workers.runs.borrow().done.iter().map(|task| task.attempt).collect();
    assert_eq!(attempts, [2]);
}

#[tokio::test(start_paused = true)]
async fn a_full_queue_refuses_tasks_until_it_is_drained() {
    let (_service, coordinator) = MemoryService::for_test().await;
    let queue = WorkQueue::new(&coordinator, "q");
    assert_eq!(queue.put("a", &"x".repeat(1024)).await.unwrap_err().kind(), ErrorKind::TooLarge);

    // About 100 bytes each.
    let payload = "x".repeat(50);
    let mut stored = 0;
    while queue.put(&format!("key-{stored}"), &payload).await.unwrap() == Put::Stored {
        stored += 1;
    }
    assert!((2_000..2_700).contains(&stored), "{stored}");

    let workers = Workers::default();
    workers.start(&coordinator);
    workers.until(|runs| runs.done.len() == stored).await;
    put(&coordinator, format!("key-{stored}"), &payload).await;
}

#[tokio::test(start_paused = true)]
async fn a_task_costs_three_writes_with_any_number_of_workers() {
    let (service, coordinator) = MemoryService::for_test().await;
    let workers = Workers::default();
    for _ in 0..10 {
        workers.start(&service.backend().connect().await.unwrap());
    }
    put(&coordinator, "a", "creates the lane").await;
    sleep(MINUTE).await;

    let writes = Arc::new(AtomicU64::new(0));
    let counted = writes.clone();
    service.on_call(move |call| {
        let is_write = matches!(call.operation, Operation::Write | Operation::Enqueue | Operation::Withdraw);
        counted.fetch_add(u64::from(is_write), Ordering::Relaxed);
        Fault::None
    });
    put(&coordinator, "a", "is counted").await;
    sleep(MINUTE).await;

    assert_eq!(workers.done_payloads(), ["creates the lane", "is counted"]);
    assert_eq!(writes.load(Ordering::Relaxed), 3);
}

#[tokio::test(start_paused = true)]
async fn tasks_survive_lost_and_late_requests() {
    const FAULTS: [Fault; 4] =
        [Fault::Refuse, Fault::LoseRequest, Fault::LoseReply, Fault::DeliverLate(MINUTE)];

    for seed in 0..10 {
        let (service, coordinator) = MemoryService::for_test().await;
        let workers = Workers::default();
        let first = workers.start(&coordinator);
        let second = workers.start(&service.backend().connect().await.unwrap());
        let random = std::sync::Mutex::new(fastrand::Rng::with_seed(seed));
        service.on_call(move |call| match call.operation {
            Operation::Read | Operation::Write => {
                FAULTS.get(random.lock().unwrap().usize(..20)).copied().unwrap_or(Fault::None)
            }
            _ => Fault::None,
        });

        // Each key is replaced several times, and its last payload must be done.
        let queue = WorkQueue::new(&coordinator, "q");
        for number in 0..100 {
            while queue.put(&(number % 20).to_string(), &number.to_string()).await.is_err() {}
        }
        let is_done =
            |runs: &Runs, number: u32| runs.done.iter().any(|task| task.payload == number.to_string());
        workers.until(|runs| (80..100).all(|number| is_done(runs, number))).await;

        workers.shutdown.cancel();
        tokio::try_join!(first, second).unwrap();
    }
}
