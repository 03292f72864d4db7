//! How a job finishes: only `Ok` means done, and inspecting a hold changes nothing.

use std::cell::Cell;
use std::future::{pending, ready};
use std::io;

use leasehold::admin::Recipe;
use leasehold::composite::{MultiLock, QuorumLock};
use leasehold::memory::MemoryService;
use leasehold::{Held, Hold, Lock};

use super::*;

/// Imports a table in ten batches of a second.
async fn import(held: &Held, batches: &Cell<u32>) -> io::Result<()> {
    for _ in 0..10 {
        held.check_stop()?;
        sleep(secs(1)).await;
        batches.update(|count| count + 1);
    }
    Ok(())
}

async fn shut_down_after(coordinator: &Coordinator, delay: Duration) {
    sleep(delay).await;
    coordinator.shutdown(secs(20)).await.unwrap();
}

async fn is_recorded(reader: &Coordinator) -> bool {
    reader.once("import").completion().await.unwrap().is_some()
}

#[tokio::test(start_paused = true)]
async fn job_interrupted_by_shutdown_is_not_marked_complete() {
    let (_service, [coordinator, reader]) = setup().await;
    let batches = Cell::new(0);
    let job = coordinator.once("import");
    let run = job.run(async |held| {
        import(&held, &batches).await?;
        import(&held, &batches).await
    });

    let (ran, ()) = tokio::join!(run, shut_down_after(&coordinator, millis(12_500)));
    let error = ran.unwrap().unwrap_err().downcast::<Error>().unwrap();
    assert_eq!((error.kind(), batches.get()), (ErrorKind::Stopped, 13));
    assert!(!is_recorded(&reader).await);
    assert_eq!(coordinator.status().borrow().last_failure, None);
}

#[tokio::test(start_paused = true)]
async fn a_job_that_finishes_during_shutdown_is_marked_complete() {
    let (_service, [coordinator, reader]) = setup().await;
    let batches = Cell::new(0);
    let job = coordinator.once("import");
    let run = job.run(async |held| import(&held, &batches).await);

    let (ran, ()) = tokio::join!(run, shut_down_after(&coordinator, millis(9_500)));
    assert!(ran.unwrap().unwrap().ran_here() && is_recorded(&reader).await);
}

#[tokio::test(start_paused = true)]
async fn job_can_ignore_release_requests_and_expiry_warnings() {
    let (service, [other]) = setup().await;
    let backend = service.backend();
    let coordinator = connect_via(&backend).await;
    let job = coordinator.once("import");
    let run = job.run(async |held| {
        assert_eq!(other.admin().ask_to_release(Recipe::Once, "import/", "ops").await?, 1);
        held.asked_to_release().await;
        assert!(held.is_asked_to_release() && !held.cancellation_token().is_cancelled());

        backend.cut();
        held.expiring(secs(2)).await;
        backend.heal();
        sleep(TTL * 6).await;
        held.check_stop()
    });
    assert!(run.await.unwrap().unwrap().ran_here() && is_recorded(&other).await);
}

#[tokio::test(start_paused = true)]
async fn release_request_does_not_mask_a_job_failure() {
    let (_service, [coordinator, other]) = setup().await;
    let job = coordinator.once("import");
    let run = job.run(async |_| {
        other.admin().ask_to_release(Recipe::Once, "import/", "ops").await.unwrap();
        sleep(secs(1)).await;
        Err::<(), _>("disk full")
    });
    run.await.unwrap().unwrap_err();
    assert!(coordinator.status().borrow().last_failure.is_some());
}

#[tokio::test(start_paused = true)]
async fn job_nested_in_lead_stops_when_the_leader_stops() {
    let (_service, [coordinator, reader]) = setup().await;
    let batches = Cell::new(0);
    let work = async |outer: Held| {
        coordinator.once("import").run(async |_| import(&outer, &batches).await).await??;
        outer.unless_stopped(pending()).await?
    };

    coordinator.election("boss").lead(sleep(millis(4_500)), work).await.unwrap();
    assert_eq!((batches.get(), is_recorded(&reader).await), (5, false));

    // Finite work: later terms find the record and wait until they are stopped.
    for _ in 0..2 {
        coordinator.election("boss").lead(sleep(secs(60)), work).await.unwrap();
        assert_eq!((batches.get(), is_recorded(&reader).await), (15, true));
    }
}

/// The program of the guide's section "Graceful shutdown", in a holder and in a standby.
#[tokio::test(start_paused = true)]
async fn shutdown_returns_stopped_to_holders_and_closed_to_waiters() {
    let (_service, [holder, standby]) = setup().await;
    let jobs = [&holder, &standby].map(|coordinator| {
        let mutex = coordinator.mutex("import");
        tokio::spawn(
            async move { mutex.with(async |held| held.unless_stopped(pending::<()>()).await).await? },
        )
    });
    shut_down_after(&standby, secs(1)).await;
    shut_down_after(&holder, secs(1)).await;

    for (job, kind) in jobs.into_iter().zip([ErrorKind::Stopped, ErrorKind::Closed]) {
        assert_eq!(job.await.unwrap().unwrap_err().kind(), kind);
    }
}

#[tokio::test(start_paused = true)]
async fn try_run_returns_the_job_error_and_records_it_in_the_status() {
    let (_service, [coordinator]) = setup().await;
    let job = coordinator.once("report").occurrence("today");
    let tried = job.try_run(async |_| Err::<(), _>("disk full")).await.unwrap();
    assert_eq!(tried, Err("disk full"));

    let status = coordinator.status().borrow();
    assert_eq!(status.last_failure.as_ref().unwrap().name, "report/today");
    assert!(status.is_healthy());
}

/// Checks both helpers of a lock on three services, at a loss and at a shutdown.
async fn assert_stop_is_signalled<L: Lock>(lock_over: impl Fn(&[Coordinator]) -> L) {
    let services = [(); 3].map(|()| MemoryService::with_tokio_time());
    let coordinators = futures::future::join_all(services.iter().map(connect)).await;
    let lock = lock_over(&coordinators);

    let guard = lock.lock().await.unwrap();
    assert!(guard.check_stop().is_ok());
    assert_eq!(guard.unless_stopped(ready(7)).await.unwrap(), 7);
    services.iter().for_each(MemoryService::expire_sessions);
    let error = guard.unless_stopped(pending::<()>()).await.unwrap_err();
    assert!(error.kind() == ErrorKind::Stopped && error.loss().is_some(), "{error:?}");
    drop(guard);

    let guard = lock.lock().await.unwrap();
    let stops = async move {
        let error = guard.unless_stopped(pending::<()>()).await.unwrap_err();
        assert!(error.kind() == ErrorKind::Stopped && error.loss().is_none(), "{error:?}");
        assert!(guard.is_held() && guard.check_stop().is_err());
        assert!(
            guard.unless_stopped(ready(())).await.is_err(),
            "a ready future must not mask a stop request"
        );
    };
    tokio::join!(
        stops,
        futures::future::join_all(coordinators.iter().map(|coordinator| coordinator.shutdown(secs(5))))
    );
}

#[tokio::test(start_paused = true)]
async fn mutex_and_composite_guards_signal_stop_on_loss_and_shutdown() {
    let labelled = |coordinators: &[Coordinator]| ["a", "b", "c"].into_iter().zip(coordinators.to_vec());
    assert_stop_is_signalled(|coordinators| coordinators[0].mutex("x")).await;
    assert_stop_is_signalled(|coordinators| QuorumLock::new(labelled(coordinators), "x").unwrap()).await;
    assert_stop_is_signalled(|coordinators| {
        labelled(coordinators)
            .fold(MultiLock::new(), |lock, (label, coordinator)| lock.member(label, coordinator.mutex("x")))
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn triggering_the_cancellation_token_does_not_affect_the_guard() {
    let (_service, [coordinator]) = setup().await;
    let guard = coordinator.mutex("one").lock().await.unwrap();
    guard.cancellation_token().cancel();
    assert!(guard.check_stop().is_ok());
}
