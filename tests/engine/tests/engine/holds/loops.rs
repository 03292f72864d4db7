//! Work loops: restart backoff, grace periods, panics and drops.

use std::cell::Cell;
use std::future::{pending, ready};
use std::hint::black_box;
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::sync::{Arc, Barrier, Mutex};

use futures::FutureExt;
use leasehold::admin::Recipe;
use leasehold::config::DEFAULT_GRACE;
use leasehold::group::OwnedItem;
use leasehold::memory::{Fault, Operation};
use leasehold::{BoxError, Held};
use leasehold_testkit::is_busy;
use tokio::sync::Notify;
use tokio::time::timeout;

use super::*;

/// The loops, each with the name of its lock.
const LOOPS: [(Recipe, &str); 2] = [(Recipe::Election, "one"), (Recipe::Partition, "one/a")];

/// Runs a loop until `shutdown`. Returns the time of each start. `work` gets the number of its run.
async fn starts<W>(
    coordinator: &Coordinator,
    recipe: Recipe,
    shutdown: impl Future,
    work: impl FnOnce(usize, Held) -> W + Clone + Send + 'static,
) -> Vec<Instant>
where
    W: Future<Output = Result<(), BoxError>> + Send + 'static,
{
    let starts = Arc::new(Mutex::new(Vec::new()));
    let recorded = starts.clone();
    let work = move |held| {
        let mut starts = recorded.lock().unwrap();
        starts.push(Instant::now());
        work(starts.len() - 1, held)
    };

    if recipe == Recipe::Election {
        coordinator.election("one").lead(shutdown, work).await.unwrap();
    } else {
        let partition = coordinator.group("one").partition(["a"]).unwrap();
        partition.run(shutdown, |item: OwnedItem| work(item.held().clone())).await.unwrap();
    }
    starts.lock().unwrap().clone()
}

fn gaps(starts: &[Instant]) -> Vec<Duration> {
    starts.windows(2).map(|pair| pair[1] - pair[0]).collect()
}

#[tokio::test(start_paused = true)]
async fn work_that_returns_immediately_restarts_with_exponential_backoff() {
    for (recipe, _) in LOOPS {
        let (service, [coordinator]) = setup().await;
        let enqueues = inject(&service, Operation::Enqueue, Fault::None);
        let work = async |run, _| if run % 2 == 0 { Ok(()) } else { Err("broken".into()) };
        let starts = starts(&coordinator, recipe, sleep(secs(3_600)), work).await;

        let gaps = gaps(&starts);
        for (run, gap) in gaps.iter().enumerate() {
            let step = (millis(200) * 2_u32.pow(run.min(10) as u32)).min(secs(30));
            assert!(*gap >= step / 2 && *gap <= step + TICK, "{recipe}: {gap:?} after run {run}");
        }
        assert!(gaps[20..].iter().any(|gap| gap.abs_diff(gaps[20]) > secs(1)), "{recipe}: no jitter");
        assert!(enqueues.load(std::sync::atomic::Ordering::SeqCst) <= starts.len() as u64 + 1, "{recipe}");
    }
}

#[tokio::test(start_paused = true)]
async fn longer_runs_shorten_the_restart_backoff() {
    for (recipe, _) in LOOPS {
        for (length, longest) in [(1, secs(30)), (3, secs(15)), (9, millis(1_875)), (29, millis(100))] {
            let (_service, [coordinator]) = setup().await;
            let work = async move |_, held: Held| {
                held.unless_stopped(sleep(secs(length))).await?;
                Err("connection reset".into())
            };

            let gaps = gaps(&starts(&coordinator, recipe, sleep(secs(400)), work).await);
            let pause = gaps[10] - secs(length);
            assert!(pause >= longest / 2 && pause <= longest + TICK, "{recipe}: {pause:?} after {length} s");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn backoff_resets_after_a_long_run() {
    for (recipe, _) in LOOPS {
        let (_service, [coordinator]) = setup().await;
        let work = async |run, held: Held| {
            held.unless_stopped(sleep(secs(if run == 10 { 30 } else { 0 }))).await?;
            Err("broken".into())
        };
        let gaps = gaps(&starts(&coordinator, recipe, sleep(secs(300)), work).await);
        assert!(gaps[9] >= secs(15) && gaps[10] < secs(31) && gaps[11] < secs(1), "{recipe}: {gaps:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_first_restart_after_a_loss_skips_the_backoff() {
    for (recipe, name) in LOOPS {
        let (_service, [coordinator, other]) = setup().await;
        let work = async move |run, _| {
            if run < 10 {
                return Err("broken".into());
            }
            tokio::spawn(async move {
                other.admin().grace(Duration::ZERO).force_release(recipe, name, "ops").await
            });
            pending().await
        };
        let gaps = gaps(&starts(&coordinator, recipe, sleep(secs(300)), work).await);
        assert!(gaps[10] < secs(1) && gaps[11] >= secs(15), "{recipe}: {gaps:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_restart_loop_leaves_the_queue_while_backing_off() {
    for (recipe, name) in LOOPS {
        let (_service, [coordinator]) = setup().await;
        let check = async {
            sleep(millis(50)).await;
            assert!(coordinator.admin().contenders(recipe, name).await.unwrap().is_empty(), "{recipe}");
        };
        assert_eq!(starts(&coordinator, recipe, check, async |_, _| Err("broken".into())).await.len(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn work_ignoring_a_release_request_restarts_after_grace_plus_ttl() {
    for (recipe, name) in LOOPS {
        let (_service, [coordinator, other]) = setup().await;
        let ask = async {
            // Another request must not restart the grace period.
            for _ in 0..2 {
                sleep(secs(5)).await;
                assert_eq!(other.admin().ask_to_release(recipe, name, "ops").await.unwrap(), 1);
            }
            sleep(secs(60)).await;
        };

        let work = async |run, held: Held| match run {
            0 => pending().await,
            _ => held.unless_stopped(pending()).await?,
        };

        let gaps = gaps(&starts(&coordinator, recipe, ask, work).await);
        assert_eq!(gaps.len(), 1, "{recipe}");
        assert_about(gaps[0], secs(5) + DEFAULT_GRACE + TTL);
    }
}

#[tokio::test(start_paused = true)]
async fn grace_period_expires_even_if_the_leader_loop_is_not_polled() {
    let (_service, [coordinator, other]) = setup().await;
    let election = coordinator.election("one").grace(secs(2));
    let mut leading = Box::pin(election.lead(sleep(secs(1)), |_| pending()));
    assert!(timeout(secs(1) + TICK, &mut leading).await.is_err());
    let held = election.held().unwrap();

    let (_leadership, took) = timed(other.election("one").campaign()).await;
    assert_about(took + TICK, secs(2) + TTL);
    assert_eq!(held.lost().await, LossReason::GracePassed);
    leading.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_change_to_the_entry_does_not_restart_the_grace_period() {
    let (_service, [coordinator, other]) = setup().await;
    let election = coordinator.election("one").grace(secs(10));
    let mut leading = Box::pin(election.lead(sleep(secs(1)), |_| pending()));
    assert!(timeout(secs(6), &mut leading).await.is_err());
    let held = election.held().unwrap();

    assert_eq!(other.admin().ask_to_release(Recipe::Election, "one", "ops").await.unwrap(), 1);

    let (reason, took) = timed(held.lost()).await;
    assert_eq!(reason, LossReason::GracePassed);
    assert_about(took, secs(5));
}

#[tokio::test(start_paused = true)]
async fn force_release_frees_a_lock_whose_grace_period_expired() {
    let (_service, [coordinator]) = setup().await;
    let election = coordinator.election("one").grace(Duration::ZERO);
    election.lead(sleep(secs(1)), |_| pending()).await.unwrap();
    assert!(!election.is_leader() && is_busy(election.try_campaign().await));

    let admin = coordinator.admin().grace(Duration::ZERO);
    let (released, took) = timed(admin.force_release(Recipe::Election, "one", "ops")).await;
    assert!(released.is_ok() && took < secs(1), "{took:?}");
    assert!(!is_busy(election.try_campaign().await));
}

#[tokio::test(start_paused = true)]
async fn shorter_grace_period_wins_without_releasing_the_lock_early() {
    for (own, of_coordinator) in [(Duration::MAX, secs(3)), (secs(3), secs(5)), (secs(3), secs(600))] {
        let (_service, [coordinator, other]) = setup().await;
        let election = coordinator.election("one").grace(own);
        let successor = other.election("one");
        let ((led, leading), (_leadership, waiting), _) = tokio::join!(
            timed(election.lead(pending::<()>(), |_| pending())),
            timed(sleep(secs(1)).then(|()| successor.campaign())),
            sleep(secs(1)).then(|()| coordinator.shutdown(of_coordinator)),
        );
        led.unwrap();
        assert_about(leading, secs(4));
        assert!(waiting >= secs(4) + TTL && waiting <= secs(7) + TTL, "{waiting:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn grace_expiry_releases_nested_guards_but_shutdown_times_out() {
    let (_service, [coordinator, other]) = setup().await;
    let work = async |_| {
        let _nested = coordinator.mutex("nested").lock().await?;
        pending().await
    };
    coordinator.election("one").grace(secs(1)).lead(sleep(secs(1)), work).await.unwrap();
    assert!(!is_busy(other.mutex("nested").try_lock_for(secs(1)).await));

    let (shut_down, took) = timed(coordinator.shutdown(secs(2))).await;
    assert_eq!(shut_down.unwrap_err().kind(), ErrorKind::Unavailable);
    assert_about(took, secs(2));
}

#[tokio::test(start_paused = true)]
async fn unlimited_grace_period_keeps_leadership_until_the_work_ends() {
    let (_service, [coordinator]) = setup().await;
    let election = coordinator.election("one").grace(Duration::MAX);
    let work = async |held: Held| {
        sleep(secs(3_600)).await;
        assert!(held.is_held());
        Ok(())
    };
    let (led, took) = timed(election.lead(sleep(secs(1)), work)).await;
    led.unwrap();
    assert_about(took, secs(3_600));
    assert_eq!(coordinator.status().borrow().last_failure, None);
}

#[tokio::test(start_paused = true)]
async fn re_added_item_waits_grace_plus_ttl_if_its_old_task_hangs() {
    let (_service, [coordinator]) = setup().await;
    let partition = coordinator.group("one").partition(["a"]).unwrap().grace(secs(2));
    let (started, mut starts) = tokio::sync::mpsc::unbounded_channel();
    let changes = async {
        starts.recv().await;
        partition.set_items(["b"; 0]).unwrap();
        wait_until_idle().await;
        partition.set_items(["a"]).unwrap();
        assert_about(timed(starts.recv()).await.1 + millis(1), secs(2) + TTL);
    };
    let work = async move |_| {
        started.send(())?;
        pending().await
    };
    partition.run(changes, work).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn panics_in_the_closure_or_error_display_count_as_failures() {
    #[derive(Debug)]
    struct Unprintable;
    impl std::error::Error for Unprintable {}
    impl std::fmt::Display for Unprintable {
        fn fmt(&self, _: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            resume_unwind(Box::new(7))
        }
    }

    let (_service, [coordinator]) = setup().await;
    let election = coordinator.election("one");
    let last_error = || coordinator.status().borrow().last_failure.clone().unwrap().to_string();
    let panics = |_| -> std::future::Pending<_> { resume_unwind(Box::new("early".to_owned())) };
    election.lead(sleep(secs(1)), panics).await.unwrap();
    assert_eq!(last_error(), r#"the work of "one" panicked: early"#);

    election.lead(sleep(secs(1)), |_| ready(Err(Unprintable.into()))).await.unwrap();
    assert_eq!(last_error(), r#"the work of "one" panicked: a panic without a message"#);
}

#[tokio::test(start_paused = true)]
async fn panic_in_a_one_shot_closure_propagates_and_releases_the_lock() {
    async fn panics<H, T>(_held: H) -> T {
        wait_until_idle().await;
        resume_unwind(Box::new(7))
    }
    let (service, [coordinator]) = setup().await;
    let mutex = coordinator.mutex("one");
    let job = coordinator.once("one");
    let flight = coordinator.single_flight("one");
    for call in [
        mutex.with(panics::<_, ()>).map(drop).boxed_local(),
        job.run(panics::<_, Result<(), ()>>).map(drop).boxed_local(),
        flight.get_or_load(async || Ok(None), panics::<_, Result<(), ()>>).map(drop).boxed_local(),
    ] {
        assert_eq!(AssertUnwindSafe(call).catch_unwind().await.unwrap_err().downcast_ref(), Some(&7));
        wait_until_idle().await;
        assert!(service.keys("").is_empty() && service.registers().is_empty());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn item_stays_locked_until_its_task_ends_even_if_run_is_dropped() {
    // The work blocks a thread of this runtime, so the coordinator needs the library's own.
    let coordinator = leasehold::connect("memory://dropped-run").await.unwrap();
    let (started, mut starts) = tokio::sync::mpsc::unbounded_channel();
    let blocker = Arc::new(Barrier::new(2));
    let in_work = blocker.clone();
    let work = async move |item: OwnedItem| {
        started.send(item)?;
        in_work.wait();
        pending().await
    };

    let partition = coordinator.group("one").partition(["a"]).unwrap();
    let item = tokio::select! {
        ended = partition.run(pending::<()>(), work) => panic!("{ended:?}"),
        item = starts.recv() => item.unwrap(),
    };
    while !coordinator.group("one").members().await.unwrap().is_empty() {}
    let was_held = item.is_held();

    blocker.wait();
    assert!(was_held);
    assert_eq!(item.lost().await, LossReason::Released);
}

#[tokio::test]
async fn always_ready_work_still_observes_shutdown() {
    let coordinator = leasehold::connect("memory://backlog").await.unwrap();
    let working = Notify::new();
    let steps = Cell::new(0);
    let work = async |held: Held| {
        working.notify_one();
        while steps.get() < 10_000 {
            held.unless_stopped(ready(())).await?;
            steps.update(|steps| steps + 1);
        }
        Err("no stop was seen".into())
    };
    coordinator.election("one").lead(working.notified(), work).await.unwrap();
    assert_eq!(coordinator.status().borrow().last_failure, None);
}

#[tokio::test(start_paused = true)]
async fn set_items_takes_effect_even_if_the_run_future_is_not_polled() {
    let (_service, [coordinator, other]) = setup().await;
    let partition = coordinator.group("one").partition(["a"]).unwrap();
    let work = async |item: OwnedItem| item.unless_stopped(pending()).await?;
    let mut run = Box::pin(partition.run(pending::<()>(), work));
    timeout(secs(1), &mut run).await.unwrap_err();

    partition.set_items(["b"]).unwrap();
    sleep(secs(1)).await;
    for (name, holders) in [("one/a", 0), ("one/b", 1)] {
        assert_eq!(other.admin().contenders(Recipe::Partition, name).await.unwrap().len(), holders, "{name}");
    }
}

#[tokio::test]
async fn busy_sibling_future_does_not_starve_a_partition() {
    let (_service, [coordinator]) = setup().await;
    let (started, mut starts) = tokio::sync::mpsc::unbounded_channel();
    let work = async move |item: OwnedItem| {
        started.send(())?;
        item.unless_stopped(pending()).await?
    };
    let partition = coordinator.group("one").partition(["a"]).unwrap();
    let run = Box::pin(partition.run(starts.recv(), work));

    // This `select` always polls the neighbour first.
    let neighbour = Box::pin(async {
        loop {
            tokio::task::coop::consume_budget().await;
        }
    });
    let first = timeout(secs(60), futures::future::select(neighbour, run)).await.unwrap();
    assert!(matches!(first, futures::future::Either::Right((Ok(()), _))));
}

#[tokio::test(start_paused = true)]
async fn busy_shutdown_future_yields_to_other_tasks() {
    for (recipe, _) in LOOPS {
        let (_service, [coordinator]) = setup().await;
        let shutdown = async {
            let bystander = tokio::spawn(async {});
            for _ in 0..100_000 {
                tokio::task::coop::consume_budget().await;
            }
            assert!(bystander.is_finished(), "{recipe}");
        };
        starts(&coordinator, recipe, shutdown, async |_, held| held.unless_stopped(pending()).await?).await;
    }
}

#[test]
fn a_partition_needs_a_runtime() {
    futures::executor::block_on(async {
        let coordinator = leasehold::connect("memory://no-runtime").await.unwrap();
        let partition = coordinator.group("one").partition(["a"]).unwrap();
        let error = partition.run(pending::<()>(), |_| pending()).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidConfig, "{error}");
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn large_future_in_nested_recipes_does_not_overflow_the_stack() {
    const SIZE: usize = 64 * 1024;
    async fn job() {
        let mut buffer = [0_u8; SIZE];
        tokio::task::yield_now().await;
        black_box(&mut buffer);
    }

    let (_service, [coordinator]) = setup_with_ttl(TTL * 60).await;
    let task = async move {
        let with = async |_| {
            let captured = job();
            coordinator.mutex("one").with(|_| captured).await?;
            coordinator.mutex("one").with(async |held| held.run_ignoring_stop(job()).await).await?
        };

        let done = Notify::new();
        let once = async |_| {
            coordinator.once("one").run(with).await??;
            done.notify_one();
            Ok(())
        };
        coordinator.election("one").lead(done.notified(), once).await
    };

    assert!(size_of_val(&task) < SIZE / 4, "{} bytes", size_of_val(&task));
    tokio::spawn(task).await.unwrap().unwrap();
}
