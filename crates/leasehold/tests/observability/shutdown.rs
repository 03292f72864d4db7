//! A clean shutdown logs no warning and counts no failure.

use std::future::pending;
use std::time::Duration;

use futures::future::{FutureExt, LocalBoxFuture, join_all};
use leasehold::backend::{KeyKind, LockBackend};
use leasehold::cohort::CohortConfig;
use leasehold::composite::{MultiLock, QuorumLock};
use leasehold::interop::ClientLayout;
use leasehold::memory::MemoryService;
use leasehold::{Coordinator, Held, Timetable};
use leasehold_testkit::hooks::HookedBackend;
use tokio::runtime::Handle;
use tokio::time::sleep;
use tracing::Level;

use crate::fixture::{TestService, run_until_idle};

const GRACE: Duration = Duration::from_secs(5);

/// Connects to the test's service, and to the two others that a quorum lock needs.
async fn connect(test_service: &TestService, others: &[MemoryService; 2]) -> [Coordinator; 3] {
    let backend = test_service.service.backend();
    let mut promised = backend.capabilities();
    promised.client_layouts = &[(ClientLayout::Curator, KeyKind::Semaphore)];
    let builder = Coordinator::builder(HookedBackend::new(backend, promised)).runtime(Handle::current());

    [
        builder.connect().await.unwrap(),
        test_service.connect(others[0].backend()).await,
        test_service.connect(others[1].backend()).await,
    ]
}

async fn work(held: Held) -> Result<(), leasehold::BoxError> {
    held.unless_stopped(pending()).await?
}

/// Uses every recipe until the coordinators shut down.
async fn use_every_recipe(coordinators: &[Coordinator; 3]) {
    fn call<'a>(future: impl Future + 'a) -> LocalBoxFuture<'a, ()> {
        future.map(drop).boxed_local()
    }

    let coordinator = &coordinators[0];
    let cohort = coordinator.mutex("cohort").cohort(CohortConfig::new());
    let gated = coordinator.at(ClientLayout::Curator, "/gated").semaphore(1).unwrap();
    let multi = MultiLock::new().member("a", coordinator.mutex("a")).member("b", coordinator.mutex("b"));
    let quorum = QuorumLock::new(["a", "b", "c"].into_iter().zip(coordinators.clone()), "quorum").unwrap();
    let partition = coordinator.group("partition").partition(["a", "b"]).unwrap();
    let timetable = Timetable::every(Duration::from_secs(1)).unwrap();
    let member = coordinator.group("group").join_persistent("member").await.unwrap();
    let mut leaders = coordinator.election("election").watch().unwrap();
    let load = async |held: Held| held.unless_stopped(pending::<()>()).await;

    join_all([
        call(coordinator.mutex("mutex").with(work)),
        call(cohort.with(work)),
        call(coordinator.rw_lock("rw").with_write(work)),
        call(coordinator.rw_lock("rw").with_read(work)),
        call(
            coordinator
                .semaphore("semaphore", 1)
                .with(async |held| held.unless_stopped(pending::<()>()).await),
        ),
        call(gated.with(async |held| held.unless_stopped(pending::<()>()).await)),
        call(multi.with(async |held| held.unless_stopped(pending::<()>()).await)),
        call(quorum.with(async |held| held.unless_stopped(pending::<()>()).await)),
        call(coordinator.election("election").lead(pending::<()>(), work)),
        call(partition.run(pending::<()>(), async |item| item.unless_stopped(pending()).await?)),
        call(
            coordinator
                .schedule("schedule", timetable)
                .run(pending::<()>(), async |run| run.unless_stopped(pending()).await?),
        ),
        call(coordinator.once("once").run(work)),
        call(coordinator.single_flight("flight").get_or_load(async || Ok(None), load)),
        call(coordinator.latch("latch", 1).wait()),
        call(coordinator.double_barrier("double", 3).enter()),
        call(async { while leaders.next().await.is_some() {} }),
    ])
    .await;
    drop(member);
}

async fn shut_down(coordinators: &[Coordinator; 3]) {
    let results = join_all(coordinators.iter().map(|coordinator| coordinator.shutdown(GRACE))).await;
    assert!(results.iter().all(Result::is_ok), "{results:?}");
}

fn assert_quiet(test_service: &TestService) {
    let mut warnings = test_service.trace.all_events();
    warnings.retain(|event| event.level <= Level::WARN);
    assert!(warnings.is_empty(), "{warnings:#?}");

    let mut failures = test_service.metrics.series();
    failures.retain(|series| series.contains("fail") || series.contains("losses"));
    failures.retain(|series| test_service.metrics.value(series) > 0.0);
    assert!(failures.is_empty(), "{failures:?}");
}

#[tokio::test(start_paused = true)]
async fn shutting_down_a_standby_and_then_the_holder_is_quiet_for_every_recipe() {
    let test_service = TestService::new();
    let others = [MemoryService::with_tokio_time(), MemoryService::with_tokio_time()];
    let holder = connect(&test_service, &others).await;
    let standby = connect(&test_service, &others).await;

    let stand_by = async {
        run_until_idle().await;
        use_every_recipe(&standby).await;
    };
    let stop_both = async {
        // Long enough for a `SingleFlight` waiter to join the queue.
        sleep(Duration::from_secs(5)).await;
        shut_down(&standby).await;
        shut_down(&holder).await;
    };
    tokio::join!(use_every_recipe(&holder), stand_by, stop_both);

    assert_quiet(&test_service);
    assert!(test_service.trace.events("cancelled").len() >= 10, "the standby was waiting");
}

/// The acquisition learns of the dropped future and the shutdown at the same time.
#[tokio::test(start_paused = true)]
async fn stopping_a_standby_just_before_its_coordinator_is_quiet() {
    let test_service = TestService::new();
    let _leadership = test_service.coordinator().await.election("boss").campaign().await.unwrap();

    for _ in 0..20 {
        let standby = test_service.coordinator().await;
        standby.election("boss").lead(run_until_idle(), work).await.unwrap();
        standby.shutdown(GRACE).await.unwrap();
    }

    assert_quiet(&test_service);
}
