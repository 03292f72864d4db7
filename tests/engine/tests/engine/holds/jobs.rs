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

async fn shut_down_after(node: &Coordinator, delay: Duration) {
    sleep(delay).await;
    node.shutdown(secs(20)).await.unwrap();
}

async fn is_recorded(reader: &Coordinator) -> bool {
    reader.once("import").completion().await.unwrap().is_some()
}

#[tokio::test(start_paused = true)]
async fn a_job_that_stops_in_its_second_part_is_not_recorded() {
    let (_service, [node, reader]) = service_with_nodes().await;
    let batches = Cell::new(0);
    let job = node.once("import");
    let run = job.run(async |held| {
        import(&held, &batches).await?;
        import(&held, &batches).await
    });

    let (ran, ()) = tokio::join!(run, shut_down_after(&node, millis(12_500)));
    let error = ran.unwrap().unwrap_err().downcast::<Error>().unwrap();
    assert_eq!((error.kind(), batches.get()), (ErrorKind::Stopped, 13));
    assert!(!is_recorded(&reader).await);
    assert_eq!(node.status().borrow().last_failure, None);
}

#[tokio::test(start_paused = true)]
async fn a_job_that_finishes_during_a_shutdown_is_recorded() {
    let (_service, [node, reader]) = service_with_nodes().await;
    let batches = Cell::new(0);
    let job = node.once("import");
    let run = job.run(async |held| import(&held, &batches).await);

    let (ran, ()) = tokio::join!(run, shut_down_after(&node, millis(9_500)));
    assert!(ran.unwrap().unwrap().ran_here() && is_recorded(&reader).await);
}

#[tokio::test(start_paused = true)]
async fn a_job_may_look_at_requests_and_warnings_and_ignore_them() {
    let (service, [other]) = service_with_nodes().await;
    let backend = service.backend();
    let node = node_over(&backend).await;
    let job = node.once("import");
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
async fn a_release_request_hides_no_failure_of_a_job() {
    let (_service, [node, other]) = service_with_nodes().await;
    let job = node.once("import");
    let run = job.run(async |_| {
        other.admin().ask_to_release(Recipe::Once, "import/", "ops").await.unwrap();
        sleep(secs(1)).await;
        Err::<(), _>("disk full")
    });
    run.await.unwrap().unwrap_err();
    assert!(node.status().borrow().last_failure.is_some());
}

#[tokio::test(start_paused = true)]
async fn a_job_in_a_leader_loop_stops_with_the_outer_hold() {
    let (_service, [node, reader]) = service_with_nodes().await;
    let batches = Cell::new(0);
    let work = async |outer: Held| {
        node.once("import").run(async |_| import(&outer, &batches).await).await??;
        outer.unless_stopped(pending()).await?
    };

    node.election("boss").lead(sleep(millis(4_500)), work).await.unwrap();
    assert_eq!((batches.get(), is_recorded(&reader).await), (5, false));

    // Finite work: the next leaderships find the record, and wait for their stop.
    for _ in 0..2 {
        node.election("boss").lead(sleep(secs(60)), work).await.unwrap();
        assert_eq!((batches.get(), is_recorded(&reader).await), (15, true));
    }
}

/// The program of the guide's section "Graceful shutdown", in a holder and in a standby.
#[tokio::test(start_paused = true)]
async fn a_shutdown_stops_the_holder_of_a_mutex_and_closes_a_standby() {
    let (_service, [holder, standby]) = service_with_nodes().await;
    let jobs = [&holder, &standby].map(|node| {
        let mutex = node.mutex("import");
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
async fn the_error_of_a_try_reaches_the_caller_and_the_status() {
    let (_service, [node]) = service_with_nodes().await;
    let job = node.once("report").occurrence("today");
    let tried = job.try_run(async |_| Err::<(), _>("disk full")).await.unwrap();
    assert_eq!(tried, Err("disk full"));

    let status = node.status().borrow();
    assert_eq!(status.last_failure.as_ref().unwrap().name, "report/today");
    assert!(status.is_healthy());
}

/// Checks both helpers of a lock on three services, at a loss and at a shutdown.
async fn helpers_see_each_stop<L: Lock>(lock_over: impl Fn(&[Coordinator]) -> L) {
    let services = [(); 3].map(|()| MemoryService::with_tokio_time());
    let nodes = futures::future::join_all(services.iter().map(node)).await;
    let lock = lock_over(&nodes);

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
        assert!(guard.unless_stopped(ready(())).await.is_err(), "a ready future hides no stop");
    };
    tokio::join!(stops, futures::future::join_all(nodes.iter().map(|node| node.shutdown(secs(5)))));
}

#[tokio::test(start_paused = true)]
async fn every_kind_of_hold_reports_a_stop() {
    let labelled = |nodes: &[Coordinator]| ["a", "b", "c"].into_iter().zip(nodes.to_vec());
    helpers_see_each_stop(|nodes| nodes[0].mutex("x")).await;
    helpers_see_each_stop(|nodes| QuorumLock::new(labelled(nodes), "x").unwrap()).await;
    helpers_see_each_stop(|nodes| {
        labelled(nodes).fold(MultiLock::new(), |lock, (label, node)| lock.member(label, node.mutex("x")))
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn the_application_cancels_only_its_own_token() {
    let (_service, [node]) = service_with_nodes().await;
    let guard = node.mutex("one").lock().await.unwrap();
    guard.cancellation_token().cancel();
    assert!(guard.check_stop().is_ok());
}
