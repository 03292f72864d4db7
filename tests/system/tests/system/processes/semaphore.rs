//! The semaphore.

use super::process::{LONG_TTL, Process, QUIET, SHORT_TTL, Service, on_every_service, value_after};

on_every_service!(
    permits_are_counted_across_processes,
    permits_are_released_when_the_holder_is_killed,
    a_limit_is_reached_and_never_exceeded,
    a_rolling_deploy_changes_the_limit,
);

#[tokio::test]
async fn a_rolling_deploy_changes_the_limit_on_postgres() {
    a_rolling_deploy_changes_the_limit(Service::postgres().await).await;
}

async fn permits_are_counted_across_processes(service: Service) {
    let [mut a, mut b] = service.processes(LONG_TTL).await;
    a.acquire("one semaphore acquire pool 3 2").await;
    b.acquire("one semaphore acquire pool 3 1").await;
    a.request_expecting("two semaphore try pool 3 1", "busy").await;
    b.request_expecting("two semaphore try pool 3 1", "busy").await;
    b.request_expecting("other semaphore try pool 4 1", "busy").await;
    b.send("two semaphore acquire pool 3 2").await;
    a.wait_for_queue("semaphore", "pool", &[a.holder_label(), b.holder_label(), b.waiter_label()]).await;
    a.request_expecting("one release", "released").await;
    b.expect_grant("two").await;
    a.request_expecting("two semaphore try pool 3 1", "busy").await;
    b.request_expecting("one release", "released").await;
    a.acquire("two semaphore try pool 3 1").await;
}

async fn permits_are_released_when_the_holder_is_killed(service: Service) {
    let [mut a, mut b, mut c] = service.processes(SHORT_TTL).await;
    a.acquire("one semaphore acquire pool 3 1").await;
    a.acquire("two semaphore acquire pool 3 1").await;
    b.acquire("one semaphore acquire pool 3 1").await;
    c.send("all semaphore acquire pool 3 2").await;
    b.wait_for_queue(
        "semaphore",
        "pool",
        &[a.holder_label(), a.holder_label(), b.holder_label(), c.waiter_label()],
    )
    .await;
    a.kill().await;
    c.expect_grant("all").await;
    b.wait_for_queue("semaphore", "pool", &[b.holder_label(), c.holder_label()]).await;
    b.request_expecting("two semaphore try pool 3 1", "busy").await;
}

async fn a_limit_is_reached_and_never_exceeded(service: Service) {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("gauge");
    let mut processes: [_; 4] = service.processes(LONG_TTL).await;
    for (process, count) in processes.iter_mut().zip([1, 2, 1, 2]) {
        process.send(&format!("s semaphore stress pool 3 {count} {} 40", file.display())).await;
    }
    let mut reached = 0;
    for process in &mut processes {
        let most: u32 = value_after("done ", &process.receive("s").await);
        reached = reached.max(most);
    }
    assert_eq!(reached, 3);
}

/// Five processes compete for permits all the time, and are replaced one by one.
async fn a_rolling_deploy_changes_the_limit(service: Service) {
    let mut deployment = Deployment::default();
    for process in service.processes::<5>(LONG_TTL).await {
        deployment.enqueue(process, 3).await;
    }
    let mut holders = Vec::new();
    for new_limit in [5, 5, 5, 5, 5, 3, 3, 3, 3, 3] {
        deployment.release_first().await.process.kill().await;
        deployment.enqueue(service.process(LONG_TTL).await, new_limit).await;
        // No instance is idle: each holds and releases a permit before the next replacement.
        for _ in 0..5 {
            let Instance { process, limit, .. } = deployment.release_first().await;
            deployment.enqueue(process, limit).await;
        }
        holders.push(deployment.queue.iter().filter(|instance| instance.holds).count());
    }
    assert_eq!(holders, [3, 3, 3, 3, 5, 4, 3, 3, 3, 3]);
}

/// The running instances, in the order of their requests.
#[derive(Default)]
struct Deployment {
    queue: Vec<Instance>,
}

struct Instance {
    process: Process,
    limit: usize,
    /// `true` if the process has reported its grant.
    holds: bool,
}

impl Deployment {
    async fn enqueue(&mut self, mut process: Process, limit: usize) {
        process.send(&format!("job semaphore acquire pool {limit} 1")).await;
        self.queue.push(Instance { process, limit, holds: false });
        self.check_holders().await;
    }

    async fn release_first(&mut self) -> Instance {
        let mut first = self.queue.remove(0);
        first.process.request_expecting("job release", "released").await;
        self.check_holders().await;
        first
    }

    /// Expects as many grants as the smallest limit among the holders allows. The other instances
    /// must report neither a grant nor an error.
    async fn check_holders(&mut self) {
        let mut smallest_limit = usize::MAX;
        let mut labels = Vec::new();
        for (ahead, Instance { process, limit, holds }) in self.queue.iter_mut().enumerate() {
            smallest_limit = smallest_limit.min(*limit);
            if ahead < smallest_limit && !*holds {
                process.expect_grant("job").await;
                *holds = true;
            }
            labels.push(if *holds { process.holder_label() } else { process.waiter_label() });
        }
        self.queue[0].process.wait_for_queue("semaphore", "pool", &labels).await;
        for waiter in self.queue.iter_mut().filter(|instance| !instance.holds) {
            waiter.process.expect_silence("job", QUIET / 10).await;
        }
    }
}
