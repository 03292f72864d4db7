//! The conformance suite for the two loops: `lead` and the loop that runs a partition item.
//!
//! For both loops, the cases prove:
//!
//! * A task that returns, fails or panics is restarted with a higher fencing token. Failures show
//!   up in the status but don't make it unhealthy.
//! * A task that fails on a guarded write is restarted.
//! * A release request cancels the token, after which an error from the task doesn't count as a
//!   failure.
//! * A task that ignores a stop request loses the lock after the grace period. The lock becomes
//!   free one TTL later.
//! * A task with a backlog neither starves other items nor masks a shutdown.
//! * Shutting down the coordinator makes the loop return `Ok`, even on a standby.
//!
//! A failing leader gives way to another candidate, and a failing item does not disturb the rest.

use std::collections::BTreeSet;
use std::future::pending;
use std::io;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use leasehold_core::admin::Recipe;
use leasehold_core::backend::KeyKind;
use leasehold_core::group::OwnedItem;
use leasehold_core::{BoxError, Coordinator, Error, Held, LossReason};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::task::coop::consume_budget;
use tokio_util::sync::CancellationToken;

use super::table;
use crate::fixture::{Fixture, TEST_TIMEOUT, joined, soon, spawn};

table! {
    work_restarts_after_returning_failing_or_panicking
    work_restarts_after_a_rejected_guarded_write
    a_failing_leader_yields_to_another_candidate
    a_failure_on_one_partition_item_does_not_restart_the_others
    a_release_request_stops_the_work
    work_that_ignores_cancellation_delays_handoff_by_at_least_one_ttl
    a_busy_task_does_not_starve_other_items_or_block_shutdown
    active_and_standby_loops_return_ok_on_shutdown
}

#[derive(Debug, Clone, Copy)]
enum Kind {
    Leader,
    Item,
}

impl Kind {
    const BOTH: [Self; 2] = [Self::Leader, Self::Item];

    fn recipe(self) -> Recipe {
        match self {
            Self::Leader => Recipe::Election,
            Self::Item => Recipe::Partition,
        }
    }

    fn key_kind(self) -> KeyKind {
        match self {
            Self::Leader => KeyKind::Election,
            Self::Item => KeyKind::Partition,
        }
    }

    fn lock_name(self) -> &'static str {
        match self {
            Self::Leader => "one",
            Self::Item => "one/item",
        }
    }

    /// Spawns a loop with an unlimited grace period. `work` also gets the number of its run.
    fn spawn<W>(
        self,
        coordinator: &Coordinator,
        work: impl Fn(usize, Held) -> W + Send + Sync + 'static,
    ) -> Loop
    where
        W: Future<Output = Result<(), BoxError>> + Send + 'static,
    {
        self.spawn_with_grace(coordinator, Duration::MAX, work)
    }

    fn spawn_with_grace<W>(
        self,
        coordinator: &Coordinator,
        grace: Duration,
        work: impl Fn(usize, Held) -> W + Send + Sync + 'static,
    ) -> Loop
    where
        W: Future<Output = Result<(), BoxError>> + Send + 'static,
    {
        let (started, starts) = mpsc::unbounded_channel();
        let runs = AtomicUsize::new(0);
        let work = Arc::new(move |held: Held| {
            let _ = started.send(held.clone());
            work(runs.fetch_add(1, Ordering::SeqCst), held)
        });

        let stop = CancellationToken::new();
        let shutdown = stop.clone().cancelled_owned();
        let election = coordinator.election("one").grace(grace);
        let partition = coordinator.group("one").partition(["item"]).expect("valid names").grace(grace);
        let task = match self {
            Self::Leader => spawn(async move { election.lead(shutdown, move |held| work(held)).await }),
            Self::Item => {
                let work = move |item: OwnedItem| work(item.held().clone());
                spawn(async move { partition.run(shutdown, work).await })
            }
        };
        Loop { stop, starts, task }
    }
}

/// A spawned loop.
struct Loop {
    stop: CancellationToken,
    starts: mpsc::UnboundedReceiver<Held>,
    task: JoinHandle<Result<(), Error>>,
}

impl Loop {
    async fn next_start(&mut self) -> Held {
        soon("the work starts", self.starts.recv()).await.expect("the loop runs")
    }

    async fn stop(self) {
        self.stop.cancel();
        joined("the loop ends", self.task).await.expect("shutting down is not an error");
    }
}

/// Runs until it is asked to stop.
async fn run_until_stopped(held: Held) -> Result<(), BoxError> {
    Ok(held.unless_stopped(pending()).await?)
}

async fn work_restarts_after_returning_failing_or_panicking(fixture: Fixture) {
    for kind in Kind::BOTH {
        let coordinator = fixture.coordinator().await;
        let (go_on, may_go_on) = watch::channel(0);
        let mut running = kind.spawn(&coordinator, move |run, held| {
            let mut may_go_on = may_go_on.clone();
            async move {
                held.unless_stopped(may_go_on.wait_for(|runs| *runs > run)).await??;
                match run {
                    0 => Ok(()),
                    1 => Err(io::Error::other("the database did not answer").into()),
                    _ => resume_unwind(Box::new("a bug")),
                }
            }
        });

        let mut held = running.next_start().await;
        for expected in [None, Some(("the database did not answer", false)), Some(("a bug", true))] {
            go_on.send_modify(|runs| *runs += 1);
            let next = running.next_start().await;
            assert_eq!(held.lost().await, LossReason::Released, "{kind:?}");
            assert!(next.fencing_token() > held.fencing_token(), "{kind:?}");
            held = next;

            let status = coordinator.status().borrow();
            let failure = status.last_failure.as_ref();
            assert_eq!(failure.map(|failure| (&*failure.error, failure.is_panic)), expected, "{kind:?}");
            assert!(failure.is_none_or(|failure| failure.name == kind.lock_name()), "{failure:?}");
        }

        let mut status = coordinator.status();
        soon("the coordinator is healthy", status.wait_for(|status| status.is_healthy()))
            .await
            .expect("open");
        running.stop().await;
        fixture.wait_until_empty().await;
    }
}

/// The service may report the loss before the hold does, so that the work returns an error.
async fn work_restarts_after_a_rejected_guarded_write(fixture: Fixture) {
    for kind in Kind::BOTH {
        let coordinator = fixture.coordinator().await;
        let position = coordinator.register("position");
        let (wrote, mut writers) = watch::channel(None);
        let running = kind.spawn(&coordinator, move |_, held| {
            let position = position.clone();
            let wrote = wrote.clone();
            async move {
                loop {
                    held.check_stop()?;
                    position.write_held(&held, "4711").await?;
                    wrote.send_replace(Some(held.fencing_token()));
                }
            }
        });

        let first = *soon("a write", writers.wait_for(Option::is_some)).await.expect("the loop runs");
        fixture.service.remove_queue(&fixture.path_of(kind.key_kind(), kind.lock_name())).await;
        soon("a write of the next run", writers.wait_for(|token| *token > first))
            .await
            .expect("the loop runs");
        running.stop().await;
    }
}

async fn a_failing_leader_yields_to_another_candidate(fixture: Fixture) {
    let mut failing =
        Kind::Leader.spawn(&fixture.coordinator().await, async |_, _| Err("a broken disk".into()));
    failing.next_start().await;

    let mut healthy = Kind::Leader.spawn(&fixture.coordinator().await, |_, held| run_until_stopped(held));
    let held = healthy.next_start().await;
    fixture.observer().await.wait_for_len_of(KeyKind::Election, "one", 2).await;
    assert!(held.is_held(), "the failing candidate waits in the queue");

    failing.stop().await;
    healthy.stop().await;
    fixture.wait_until_empty().await;
}

async fn a_failure_on_one_partition_item_does_not_restart_the_others(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let partition = coordinator.group("one").partition(["fails", "panics", "a", "b"]).expect("valid names");
    let (started, mut starts) = watch::channel(Vec::new());
    let work = async move |item: OwnedItem| {
        started.send_modify(|starts| starts.push(item.item().to_owned()));
        match item.item() {
            "fails" => Err("a broken row".into()),
            "panics" => resume_unwind(Box::new("a bug")),
            _ => run_until_stopped(item.held().clone()).await,
        }
    };

    let count = |starts: &[String], item| starts.iter().filter(|started| *started == item).count();
    let wanted = [("fails", 3), ("panics", 3), ("a", 1), ("b", 1)];
    let enough = starts.wait_for(|starts| wanted.iter().all(|(item, times)| count(starts, *item) >= *times));
    soon("the items start", partition.run(enough, work)).await.expect("stopped");

    assert_eq!(["a", "b"].map(|item| count(&starts.borrow(), item)), [1, 1]);
    fixture.wait_until_empty().await;
}

async fn a_release_request_stops_the_work(fixture: Fixture) {
    let admin = fixture.coordinator().await.admin();
    for kind in Kind::BOTH {
        let coordinator = fixture.coordinator().await;
        let mut running = kind.spawn(&coordinator, |_, held| run_until_stopped(held));
        let first = running.next_start().await;

        let asked = admin.ask_to_release(kind.recipe(), kind.lock_name(), "operator").await;
        assert_eq!(asked.expect("answered"), 1, "{kind:?}");
        let second = running.next_start().await;
        assert_eq!(first.lost().await, LossReason::Released, "{kind:?}");
        assert!(second.check_stop().is_ok(), "{kind:?}: the request applies to a single run");

        running.stop().await;
        assert_eq!(coordinator.status().borrow().last_failure, None, "{kind:?}: stopping is not a failure");
        fixture.wait_until_empty().await;
    }
}

async fn work_that_ignores_cancellation_delays_handoff_by_at_least_one_ttl(fixture: Fixture) {
    const GRACE: Duration = Duration::from_millis(100);
    let fixture = fixture.with_expiry();
    let check = async |kind: Kind| {
        let coordinator = fixture.coordinator().await;
        let ttl = coordinator.status().borrow().ttl.expect("connected");
        let mut unresponsive = kind.spawn_with_grace(&coordinator, GRACE, |_, _| pending());
        let held = unresponsive.next_start().await;

        let stopped_at = Instant::now();
        unresponsive.stop().await;
        let reason = held.lost().await.reason();
        // The lock must outlive the application's last handle.
        drop(coordinator);

        let mut next = kind.spawn(&fixture.coordinator().await, |_, held| run_until_stopped(held));
        next.next_start().await;
        let waited = stopped_at.elapsed();
        next.stop().await;

        // On a busy machine, the short session may expire first.
        if reason == LossReason::GracePassed {
            assert!(waited >= ttl, "{kind:?}: free after {waited:?}");
        }
        reason
    };
    for kind in Kind::BOTH {
        soon("the grace period passes", async { while check(kind).await != LossReason::GracePassed {} })
            .await;
    }
}

async fn a_busy_task_does_not_starve_other_items_or_block_shutdown(fixture: Fixture) {
    const ITEMS: usize = 16;

    /// Never waits, like a consumer of a channel that is never empty.
    async fn consume(held: Held, worked: watch::Sender<BTreeSet<String>>) -> Result<(), BoxError> {
        consume_budget().await;
        worked.send_modify(|names| names.extend([held.name().to_owned()]));
        loop {
            held.check_stop()?;
            consume_budget().await;
        }
    }

    let coordinator = fixture.coordinator().await;
    let (worked, mut names) = watch::channel(BTreeSet::new());
    let partition =
        coordinator.group("one").partition((0..ITEMS).map(|item| item.to_string())).expect("valid names");
    let of_items = worked.clone();
    let work = move |item: OwnedItem| consume(item.held().clone(), of_items);
    let all_work = names.wait_for(|names| names.len() == ITEMS);
    soon("all items work", partition.run(all_work, work)).await.expect("stopped");

    // Unlike a cancellation token, a Tokio channel is subject to the task's coop budget.
    let election = coordinator.election("one").grace(Duration::MAX);
    let leader_works = async { drop(names.wait_for(|names| names.contains("one")).await) };
    soon("`lead` ends", election.lead(leader_works, |held| consume(held, worked.clone())))
        .await
        .expect("stopped");
    fixture.wait_until_empty().await;
}

async fn active_and_standby_loops_return_ok_on_shutdown(fixture: Fixture) {
    let observer = fixture.observer().await;
    for kind in Kind::BOTH {
        let coordinators = [fixture.coordinator().await, fixture.coordinator().await];
        let loops = coordinators
            .each_ref()
            .map(|coordinator| kind.spawn(coordinator, |_, held| run_until_stopped(held)));
        let members = match kind {
            Kind::Leader => KeyKind::Election,
            Kind::Item => KeyKind::Group,
        };
        observer.wait_for_len_of(members, "one", 2).await;

        for coordinator in &coordinators {
            coordinator.shutdown(TEST_TIMEOUT).await.expect("the work stops when asked");
        }
        for ended in loops {
            joined("the loop ends", ended.task).await.expect("shutting down is not an error");
        }

        let late = kind.spawn(&coordinators[0], |_, held| run_until_stopped(held));
        joined("a later loop ends at once", late.task).await.expect("shutting down is not an error");
        fixture.wait_until_empty().await;
    }
}
