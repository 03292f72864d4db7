//! The conformance suite that blocks the driver (the thread or runtime that renews the session)
//! while the application keeps running.
//!
//! The cases prove:
//!
//! * Every kind of guard reports its lock as lost when the local deadline passes: `expiring` and
//!   `lost` resolve, the cancellation token is cancelled and the future running under `with` is
//!   dropped. The coordinator's status becomes unhealthy, and `release` doesn't hang.
//! * The futures being run by loops such as `lead`, and by jobs, are dropped too. The loops resume
//!   once the driver is unblocked.
//! * Shutdown respects its time limit and never releases a lock while the code it protects is still
//!   running.
//!
//! The cases avoid calling `is_held` before the lock is lost. That method checks the deadline
//! itself, which could hide a failure to notify the holder.

use std::any::type_name;
use std::future::pending;
use std::time::Duration;

use leasehold_core::cohort::CohortConfig;
use leasehold_core::composite::MultiLock;
use leasehold_core::group::OwnedItem;
use leasehold_core::observability::SessionState;
use leasehold_core::{
    BoxError, Coordinator, Error, ErrorKind, Guard, Held, Hold, Loss, LossCause, LossReason, Timetable,
};
use tokio::sync::{mpsc, oneshot};
use tokio::task::{JoinHandle, JoinSet};

use super::table;
use crate::fixture::{BlockableDriver, Fixture, assert_fails, joined, soon, spawn};
use crate::is_busy;

table! {
    every_guard_reports_lock_loss_at_the_deadline [108]
    running_work_is_cancelled_at_the_session_deadline [108]
    shutdown_respects_its_timeout [108]
}

/// A set of lock holders waiting to be notified that their locks are lost. You can also use
/// this type to test locks that the conformance suites don't cover.
#[derive(Debug, Default)]
pub struct WaitingHolders {
    holders: Vec<WaitingHolder>,
}

/// A task for each way in which a holder learns of its loss.
#[derive(Debug)]
struct WaitingHolder {
    guard: &'static str,
    expiring: JoinHandle<()>,
    lost: JoinHandle<Loss>,
    cancelled: JoinHandle<()>,
    work: JoinHandle<Result<(), Error>>,
}

impl WaitingHolders {
    /// Starts a never-ending task protected by `guard` and waits until the task is running.
    ///
    /// # Panics
    /// Panics if the lock is no longer held.
    pub async fn add<G: Guard>(&mut self, guard: G) {
        let (begin, begun) = oneshot::channel();
        let endless = async |_| {
            let _ = begin.send(());
            pending().await
        };
        self.holders.push(WaitingHolder {
            guard: type_name::<G>(),
            expiring: spawn(guard.expiring(Duration::MAX)),
            lost: spawn(guard.lost()),
            cancelled: spawn(guard.cancellation_token().cancelled_owned()),
            work: spawn(guard.with(endless)),
        });

        begun.await.expect("the work begins");
    }

    /// Waits until every holder has learned that its deadline has passed. This checks each guard's
    /// `expiring`, `lost`, `cancellation_token` and `with` methods.
    ///
    /// # Panics
    /// Panics if a holder is not notified, or if it loses its lock for a different reason.
    pub async fn wait_until_notified(self) {
        for WaitingHolder { guard, expiring, lost, cancelled, work } in self.holders {
            joined(&format!("{guard} is warned"), expiring).await;
            joined(&format!("the token of {guard} is cancelled"), cancelled).await;
            assert_fails(joined(&format!("the work of {guard} is dropped"), work).await, ErrorKind::Lost);
            assert_driver_did_not_run(&joined(&format!("{guard} is lost"), lost).await);
        }
    }
}

/// A busy machine can pause the whole process too.
fn assert_driver_did_not_run(loss: &Loss) {
    assert_eq!(loss.reason(), LossReason::DeadlinePassed, "{loss}");
    assert!(matches!(loss.cause(), Some(LossCause::DriverBlocked | LossCause::Paused)), "{loss}");
}

async fn coordinator_on(fixture: &Fixture, driver: &BlockableDriver) -> Coordinator {
    fixture.connect(fixture.builder().runtime(driver.handle())).await
}

async fn every_guard_reports_lock_loss_at_the_deadline(fixture: Fixture) {
    let fixture = fixture.with_session_kills();
    let driver = BlockableDriver::start();
    let coordinator = coordinator_on(&fixture, &driver).await;
    let both = MultiLock::new().member("a", coordinator.mutex("a")).member("b", coordinator.mutex("b"));
    let cohort = coordinator.mutex("cohort").cohort(CohortConfig::default());

    let mut holders = WaitingHolders::default();
    holders.add(coordinator.mutex("mutex").lock().await.expect("locked")).await;
    holders.add(coordinator.mutex("shared").lock().await.expect("locked").share()).await;
    holders.add(cohort.lock().await.expect("locked")).await;
    holders.add(both.lock().await.expect("locked")).await;
    holders.add(coordinator.rw_lock("read").read().await.expect("locked")).await;
    holders.add(coordinator.rw_lock("write").write().await.expect("locked")).await;
    holders.add(coordinator.semaphore("permit", 3).acquire().await.expect("acquired")).await;
    holders.add(coordinator.election("leader").campaign().await.expect("elected")).await;
    holders.add(coordinator.group("member").join("").await.expect("joined")).await;
    let released = coordinator.mutex("released").lock().await.expect("locked");

    let _blocked = driver.block().await;

    // On a busy machine, the deadline can precede the call.
    let error = joined("the release returns", spawn(released.release())).await.expect_err("not confirmed");
    assert!(matches!(error.kind(), ErrorKind::Indeterminate | ErrorKind::Lost), "{error}");
    holders.wait_until_notified().await;
    let mut status = coordinator.status();
    let lost = soon("the status", status.wait_for(|status| status.last_loss.is_some())).await.expect("open");
    assert!(!lost.is_healthy() && lost.session.is_none(), "{lost:?}");
}

/// A run of endless work.
struct Run {
    held: Held,
    dropped: oneshot::Receiver<()>,
}

/// Reports its run, and then ignores the hold.
async fn endless_work(runs: mpsc::UnboundedSender<Run>, held: Held) -> Result<(), BoxError> {
    let (_running, dropped) = oneshot::channel();
    let _ = runs.send(Run { held, dropped });
    pending().await
}

/// Starts a leader, a partition with an item, and a schedule. Returns how many it started.
fn start_loops(
    coordinator: &Coordinator,
    runs: &mpsc::UnboundedSender<Run>,
    tasks: &mut JoinSet<()>,
) -> usize {
    let election = coordinator.election("leader");
    let of_leader = runs.clone();
    let lead = move |held| endless_work(of_leader, held);
    tasks.spawn(async move { election.lead(pending::<()>(), lead).await.expect("leads") });

    let partition = coordinator.group("partition").partition(["item"]).expect("a valid name");
    let of_item = runs.clone();
    tasks.spawn(async move {
        let own = async move |item: OwnedItem| endless_work(of_item, Held::clone(&item)).await;
        partition.run(pending::<()>(), own).await.expect("runs");
    });

    let timetable = Timetable::every(Duration::from_secs(1)).expect("a valid interval");
    let schedule = coordinator.schedule("schedule", timetable);
    let of_schedule = runs.clone();
    tasks.spawn(async move {
        let running = schedule.run(pending::<()>(), move |run| endless_work(of_schedule, run.held().clone()));
        running.await.expect("runs");
    });
    3
}

/// Starts a job, a load, and the party of a double barrier. Returns how many it started.
fn start_jobs(
    coordinator: &Coordinator,
    runs: &mpsc::UnboundedSender<Run>,
    tasks: &mut JoinSet<()>,
) -> usize {
    let once = coordinator.once("job");
    let of_job = runs.clone();
    tasks.spawn(async move { drop(once.run(move |held| endless_work(of_job, held)).await) });

    let flight = coordinator.single_flight("load");
    let of_load = runs.clone();
    let load = move |held| endless_work(of_load, held);
    tasks.spawn(async move { drop(flight.get_or_load(async || Ok(None), load).await) });

    let barrier = coordinator.double_barrier("party", 1);
    let of_party = runs.clone();
    tasks.spawn(async move {
        let party = barrier.enter().await.expect("entered");
        drop(party.with(move |held| endless_work(of_party, held)).await);
    });
    3
}

async fn next_runs(runs: &mut mpsc::UnboundedReceiver<Run>, count: usize) -> Vec<Run> {
    let mut begun = Vec::new();
    while begun.len() < count {
        begun.push(soon("work begins", runs.recv()).await.expect("the case has a sender"));
    }
    begun
}

async fn running_work_is_cancelled_at_the_session_deadline(fixture: Fixture) {
    let fixture = fixture.with_session_kills();
    let driver = BlockableDriver::start();
    let coordinator = coordinator_on(&fixture, &driver).await;

    let mut tasks = JoinSet::new();
    let (of_loops, mut loop_runs) = mpsc::unbounded_channel();
    let (of_jobs, mut job_runs) = mpsc::unbounded_channel();
    let loops = start_loops(&coordinator, &of_loops, &mut tasks);
    let jobs = start_jobs(&coordinator, &of_jobs, &mut tasks);
    let mut runs = next_runs(&mut loop_runs, loops).await;
    runs.extend(next_runs(&mut job_runs, jobs).await);

    let blocked = driver.block().await;

    for Run { held, dropped } in runs {
        let _ = soon(&format!("the work of {} is dropped", held.name()), dropped).await;
        assert!(held.cancellation_token().is_cancelled());
        assert_driver_did_not_run(&held.lost().await);
    }

    drop(blocked);
    next_runs(&mut loop_runs, loops).await;
}

async fn shutdown_respects_its_timeout(fixture: Fixture) {
    let fixture = fixture.with_disconnects();
    let driver = BlockableDriver::start();
    let coordinator = coordinator_on(&fixture, &driver).await;
    let rival = fixture.direct_coordinator().await;
    let guard = coordinator.mutex("one").lock().await.expect("locked");
    let stop = guard.cancellation_token();

    let blocked = driver.block().await;
    let shutdown = spawn({
        let coordinator = coordinator.clone();
        async move { coordinator.shutdown(Duration::ZERO).await }
    });

    soon("the holder is asked to stop", stop.cancelled()).await;
    assert_fails(joined("the shutdown returns", shutdown).await, ErrorKind::Unavailable);
    // The deadline is much later.
    assert_eq!(guard.lost().await, LossReason::ShutDown);
    assert_eq!(coordinator.status().borrow().state, SessionState::Closed);
    coordinator.shutdown(Duration::MAX).await.expect("a later call returns at once");

    drop(blocked);
    for _ in 0..10 {
        let tried = rival.mutex("one").try_lock().await;
        assert!(is_busy(tried), "the lock was freed while the work was running");
    }
}
