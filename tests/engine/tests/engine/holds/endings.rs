//! The reaction of each recipe to the ways in which its work can end.

use std::cell::Cell;
use std::future::pending;
use std::hint::black_box;
use std::panic::{AssertUnwindSafe, resume_unwind};

use futures::FutureExt;
use leasehold::Held;
use leasehold::admin::Recipe;
use tokio::time::timeout;

use super::*;

/// Runs `work` in a leader loop and in a partition, beside `events`. Returns the numbers of calls.
async fn calls(node: &Coordinator, work: impl AsyncFn(Held), events: impl Future) -> [u32; 2] {
    let counts = [Cell::new(0), Cell::new(0)];
    let counted = |index: usize, held| {
        counts[index].update(|count| count + 1);
        work(held)
    };
    let election = node.election("one");
    let partition = node.group("one").partition(["a"]).unwrap();
    let all = async {
        tokio::join!(
            election.lead(sleep(TTL * 6), |held| counted(0, held)),
            partition.run(sleep(TTL * 6), |item| counted(1, item.held().clone())),
            sleep(secs(1)).then(|()| events),
        )
    };
    let (led, ran, _) = timeout(TTL * 7, all).await.expect("the token stops the work");
    assert!(led.unwrap().is_some() && ran.is_ok());
    counts.map(Cell::into_inner)
}

async fn serve(held: Held) {
    tokio::select! {
        () = held.cancellation_token().cancelled_owned() => {}
        () = held.expiring(secs(2)) => {}
        _ = held.asked_to_release() => {}
    }
}

#[tokio::test(start_paused = true)]
async fn loops_resume_after_an_early_warning() {
    for rest_of_outage in [millis(200), TTL] {
        let (service, []) = service_with_nodes().await;
        let backend = service.backend();
        let node = node_over(&backend).await;
        let outage = async || {
            let probe = node.mutex("probe").lock().await.unwrap();
            backend.cut();
            probe.expiring(secs(2)).await;
            sleep(rest_of_outage).await;
            backend.heal();
        };
        assert_eq!(calls(&node, serve, outage()).await, [2, 2]);
        let in_a_job = async |outer: Held| {
            let job = node.once(outer.name());
            let stop = outer.cancellation_token();
            stop.run_until_cancelled(job.run(|inner| serve(inner).map(Ok::<_, ()>))).await;
        };
        assert_eq!(calls(&node, in_a_job, outage()).await, [2, 2]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_release_request_restarts_only_unfinished_work_that_saw_it() {
    let (_service, [node]) = service_with_nodes().await;
    let ask = async || {
        for (recipe, name) in [(Recipe::Election, "one"), (Recipe::Partition, "one/a")] {
            assert_eq!(node.admin().ask_to_release(recipe, name, "ops").await.unwrap(), 1);
        }
    };
    let finishes = async |held: Held| {
        held.asked_to_release().await;
        held.mark_finished();
    };
    let finishes_a_step = async |held: Held| {
        held.mark_finished();
        node.mutex("step").with(async |inner| inner.mark_finished()).await.unwrap();
        serve(held).await;
    };
    assert_eq!(calls(&node, serve, ask()).await, [2, 2]);
    assert_eq!(calls(&node, finishes_a_step, ask()).await, [2, 2]);
    assert_eq!(calls(&node, finishes, ask()).await, [1, 1]);
    assert_eq!(calls(&node, |_| sleep(secs(5)), ask()).await, [1, 1]);
}

#[tokio::test(start_paused = true)]
async fn a_planned_stop_of_inner_work_restarts_no_loop() {
    let (_service, [node]) = service_with_nodes().await;
    let work = async |outer: Held| {
        node.mutex(outer.name()).max_hold(secs(5)).with(serve).await.unwrap();
        node.election("inner").lead(sleep(secs(1)), serve).await.unwrap();
    };
    assert_eq!(calls(&node, work, async {}).await, [1, 1]);
}

#[tokio::test(start_paused = true)]
async fn the_application_cancels_only_its_own_token() {
    let (_service, [node]) = service_with_nodes().await;
    let work = async |held: Held| {
        drop(held.cancellation_token().drop_guard());
        assert!(!held.cancellation_token().is_cancelled());
    };
    assert_eq!(calls(&node, work, async {}).await, [1, 1]);
    assert!(node.once("one").run(|held| work(held).map(Ok::<_, ()>)).await.unwrap().unwrap().ran_here());
}

#[tokio::test(start_paused = true)]
async fn a_panic_releases_reaches_the_caller_and_records_nothing() {
    async fn panics<H, T>(_held: H) -> T {
        wait_until_idle().await;
        resume_unwind(Box::new(7))
    }
    let (service, [node]) = service_with_nodes().await;
    let mutex = node.mutex("one");
    let election = node.election("one");
    let job = node.once("one");
    let flight = node.single_flight("one");
    let partition = node.group("one").partition(["a", "b"]).unwrap();
    for call in [
        mutex.with(panics::<_, ()>).map(drop).boxed_local(),
        election.lead(pending::<()>(), panics::<_, ()>).map(drop).boxed_local(),
        job.run(panics::<_, Result<(), ()>>).map(drop).boxed_local(),
        flight.get_or_load(async || Ok(None), panics::<_, Result<(), ()>>).map(drop).boxed_local(),
        partition.run(pending(), panics).map(drop).boxed_local(),
    ] {
        assert_eq!(AssertUnwindSafe(call).catch_unwind().await.unwrap_err().downcast_ref(), Some(&7));
        wait_until_idle().await;
        assert!(service.keys("").is_empty() && service.registers().is_empty());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_buffer_under_nested_recipes_fits_the_stack_of_a_task() {
    const SIZE: usize = 64 * 1024;
    async fn job() {
        let mut buffer = [0_u8; SIZE];
        tokio::task::yield_now().await;
        black_box(&mut buffer);
    }
    let (_service, [node]) = service_with_ttl(TTL * 60).await;
    let task = async move {
        let with = async |_| {
            let captured = job();
            node.mutex("one").with(|_| captured).await?;
            node.mutex("one").with(async |held| held.while_held(job()).await).await?
        };
        let once = async |_| node.once("one").run(with).await;
        node.election("one").lead(pending::<()>(), once).await
    };
    assert!(size_of_val(&task) < SIZE / 4, "{} bytes", size_of_val(&task));
    assert!(tokio::spawn(task).await.unwrap().unwrap().unwrap().unwrap().unwrap().ran_here());
}
