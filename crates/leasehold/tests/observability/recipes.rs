//! The acquisitions and holds that the metrics count for each recipe.

use std::future::pending;
use std::time::Duration;

use leasehold::Coordinator;
use leasehold::backend::{KeyKind, LockBackend};
use leasehold::cohort::CohortConfig;
use leasehold::interop::ClientLayout;
use leasehold_testkit::hooks::HookedBackend;
use leasehold_testkit::is_busy;
use tokio::runtime::Handle;
use tokio::time::{sleep, timeout};

use crate::fixture::{TestService, run_until_idle};

/// The metrics of a kind of recipe.
struct Counts {
    test_service: TestService,
    labels: String,
}

impl Counts {
    async fn start(kind: &str) -> (Self, Coordinator) {
        let test_service = TestService::new();
        let coordinator = test_service.coordinator().await;
        (Self { test_service, labels: format!(r#"backend="memory",kind="{kind}""#) }, coordinator)
    }

    fn acquisitions(&self, outcome: &str) -> u64 {
        let series = format!("leasehold_acquisitions_total{{{},outcome={outcome:?}}}", self.labels);
        self.test_service.metrics.value(&series) as u64
    }

    fn refusals(&self) -> [u64; 4] {
        ["contended", "timed_out", "cancelled", "failed"].map(|outcome| self.acquisitions(outcome))
    }

    /// Returns the numbers of grants, finished holds and losses.
    fn holds(&self) -> [u64; 3] {
        let metrics = self.test_service.metrics;
        let losses = metrics.series().into_iter().filter(|name| name.starts_with("leasehold_losses_total"));
        let losses = losses.map(|series| metrics.value(&series) as u64).sum();
        [self.acquisitions("acquired"), self.histogram("hold").1, losses]
    }

    /// Returns the sum in whole seconds, and the number of samples.
    fn histogram(&self, name: &str) -> (u64, u64) {
        let series = format!("leasehold_{name}_seconds{{{}}}", self.labels);
        let (sum, count) = self.test_service.metrics.get(&series);
        (sum as u64, count)
    }

    fn expire(&self, coordinator: &Coordinator) {
        let session = coordinator.status().borrow().session.clone().unwrap();
        assert!(self.test_service.service.expire_session(&session));
    }
}

fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

#[tokio::test(start_paused = true)]
async fn mutex_records_wait_time_hold_time_and_outcomes() {
    let (counts, coordinator) = Counts::start("locks").await;
    let mutex = coordinator.mutex("one");
    let guard = mutex.clone().min_hold(secs(30)).lock().await.unwrap();
    assert!(is_busy(mutex.try_lock_for(Duration::ZERO).await));
    sleep(secs(10)).await;
    drop(guard);
    let guard = mutex.clone().max_hold(secs(7)).lock().await.unwrap();
    assert_eq!(counts.histogram("hold"), (10, 1), "the rest of a minimum hold is not counted");
    assert_eq!(counts.histogram("wait"), (20, 2));
    sleep(secs(100)).await;
    guard.release().await.unwrap_err();
    assert_eq!(counts.histogram("hold"), (17, 2), "a hold ends once, with its loss");
    coordinator.shutdown(secs(1)).await.unwrap();
    mutex.lock().await.unwrap_err();
    assert_eq!((counts.holds(), counts.refusals()), ([2, 2, 1], [1, 0, 1, 0]));
}

#[tokio::test(start_paused = true)]
async fn cohort_metrics_count_queue_entries_not_local_handoffs() {
    let (counts, coordinator) = Counts::start("locks").await;
    let mutex =
        coordinator.mutex("one").cohort(CohortConfig::new().max_turns(3).linger(Duration::from_millis(5)));
    for _ in 0..7 {
        drop(mutex.lock().await.unwrap());
    }
    run_until_idle().await;
    assert_eq!(counts.holds(), [3, 3, 0]);
}

#[tokio::test(start_paused = true)]
async fn semaphore_metrics_count_acquisitions_not_permits() {
    let (counts, coordinator) = Counts::start("semaphores").await;
    let semaphore = coordinator.semaphore("one", 3);
    let two = semaphore.acquire_many(2).await.unwrap();
    let one = semaphore.acquire().await.unwrap();
    assert_eq!(counts.holds(), [2, 0, 0]);
    assert!(is_busy(semaphore.try_acquire().await));
    assert!(is_busy(semaphore.try_acquire_many_for(2, secs(3)).await));
    assert!(timeout(secs(2), semaphore.acquire()).await.is_err());
    semaphore.acquire_many(4).await.unwrap_err();
    two.release().await.unwrap();
    counts.expire(&coordinator);
    one.lost().await;
    assert_eq!((counts.holds(), counts.histogram("hold")), ([2, 2, 1], (10, 2)));
    assert_eq!(counts.refusals(), [1, 1, 1, 0], "locally rejected calls are not counted");
}

#[tokio::test(start_paused = true)]
async fn curator_semaphore_metrics_do_not_count_the_gate_lock() {
    let (counts, _) = Counts::start("semaphores").await;
    let backend = counts.test_service.service.backend();
    let mut promised = backend.capabilities();
    promised.client_layouts = &[(ClientLayout::Curator, KeyKind::Semaphore)];
    let builder = Coordinator::builder(HookedBackend::new(backend, promised)).runtime(Handle::current());
    let semaphore = builder.connect().await.unwrap().at(ClientLayout::Curator, "/one").semaphore(1).unwrap();
    let permit = semaphore.acquire().await.unwrap();
    assert!(is_busy(semaphore.try_acquire().await));
    assert!(is_busy(semaphore.try_acquire_for(secs(3)).await));
    assert!(timeout(secs(2), semaphore.acquire()).await.is_err());
    run_until_idle().await;
    permit.release().await.unwrap();
    assert_eq!((counts.holds(), counts.refusals()), ([1, 1, 0], [1, 1, 1, 0]));
}

#[tokio::test(start_paused = true)]
async fn election_metrics_count_campaign_outcomes_and_losses() {
    let (counts, coordinator) = Counts::start("elections").await;
    let election = counts.test_service.coordinator().await.election("one").value("a");
    let rival = coordinator.election("one").value("b");
    let leadership = election.campaign().await.unwrap();
    assert!(is_busy(rival.try_campaign().await));
    assert!(is_busy(rival.try_campaign_for(secs(3)).await));
    sleep(secs(4)).await;
    leadership.release().await.unwrap();
    assert_eq!(counts.histogram("hold"), (7, 1));
    let lost = rival.campaign().await.unwrap();
    counts.expire(&coordinator);
    lost.lost().await;
    rival.lead(sleep(secs(30)), async |held| held.unless_stopped(pending()).await?).await.unwrap();
    assert_eq!((counts.holds(), counts.refusals()), ([3, 3, 1], [1, 1, 0, 0]));
}

#[tokio::test(start_paused = true)]
async fn group_metrics_count_joins_departures_and_losses() {
    let (counts, coordinator) = Counts::start("groups").await;
    let group = coordinator.group("one");
    let membership = group.join("a").await.unwrap();
    let staying = group.join_persistent("b").await.unwrap();
    membership.release().await.unwrap();
    assert_eq!(counts.holds(), [2, 1, 0]);
    let first = staying.id();
    counts.expire(&coordinator);
    while staying.id().is_none() || staying.id() == first {
        run_until_idle().await;
    }
    assert_eq!(counts.holds(), [3, 2, 1], "the member rejoined");
    staying.release().await.unwrap();
    assert_eq!((counts.holds(), counts.refusals()), ([3, 3, 1], [0; 4]));
}

#[tokio::test(start_paused = true)]
async fn once_metrics_count_only_calls_that_contend_for_the_lock() {
    let (counts, coordinator) = Counts::start("once-runs").await;
    let one = coordinator.once("one");
    let other = counts.test_service.coordinator().await.once("one");
    let work = |_held| async {
        sleep(secs(5)).await;
        Ok::<_, ()>("done")
    };
    let running = tokio::spawn(async move { one.run(work).await.unwrap().unwrap() });
    run_until_idle().await;
    assert!(is_busy(other.try_run(work).await));
    assert_eq!((counts.holds(), counts.refusals()), ([1, 0, 0], [1, 0, 0, 0]));
    assert!(!other.run(work).await.unwrap().unwrap().ran_here() && running.await.unwrap().ran_here());
    run_until_idle().await;
    assert_eq!(counts.acquisitions("contended"), 2, "`run` tries once before waiting");
    let ended = counts.acquisitions("cancelled") + counts.acquisitions("acquired");
    assert_eq!(ended, 2, "the wait ends with the completion or a grant");

    let before = (counts.holds(), counts.refusals());
    other.run(work).await.unwrap().unwrap();
    assert_eq!((counts.holds(), counts.refusals()), before, "a completed run needs no entry");
}
