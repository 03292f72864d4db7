//! Races that test the schedule's correctness argument, and its request counts.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use leasehold::Timetable;
use leasehold::admin::Recipe;
use leasehold::memory::{Fault, MemoryService, Operation};
use leasehold::schedule::Run;
use leasehold_core::backend::KeyKind;
use leasehold_fixtures::contract::path;
use tokio::time::{Instant, sleep, timeout};

use super::fixture::{HOUR, JOB, MINUTE, QUICK, Replica, SECOND, TTL, Work, World, hour};
use crate::fixture::{inject_at, millis, session_of};

/// Applies `fault` to the write of this number, counted from 1.
fn inject_at_write(service: &MemoryService, number: usize, fault: Fault) {
    let writes = AtomicUsize::new(0);
    service.on_call(move |call| match call.operation {
        Operation::Write if writes.fetch_add(1, Ordering::SeqCst) + 1 == number => fault,
        _ => Fault::None,
    });
}

/// Removes the leader's entry without notifying it.
fn remove_unnoticed(service: &MemoryService, leader: &Replica) {
    leader.link.drop_notifications();

    let queue = path(KeyKind::Schedule, JOB);
    assert!(service.remove_entry(&queue, service.entries(&queue)[0].attempt));
}

#[tokio::test(start_paused = true)]
async fn a_removed_leader_cannot_claim_a_run() {
    let mut world = World::new(HOUR).await;
    let first = world.start(QUICK).await;
    let second = world.start(QUICK).await;
    world.service.set_wall_time(hour(1) - millis(100));

    // The successor is slow, so the former leader tries to claim the run first.
    let successor = session_of(&second.coordinator);
    inject_at(&world.service, move |call| call.session == successor, |_| Fault::Delay(millis(200)));
    remove_unnoticed(&world.service, &first);
    sleep(5 * MINUTE).await;

    let runs: Vec<_> = world.runs().iter().map(|run| (run.replica, run.due)).collect();
    assert_eq!(runs, [(1, hour(1))]);
}

#[tokio::test(start_paused = true)]
async fn delayed_claim_write_does_not_make_a_finished_run_repeat() {
    let mut world = World::new(HOUR).await;
    let first = world.start(QUICK).await;
    let _second = world.start(QUICK).await;

    inject_at_write(&world.service, 1, Fault::DeliverLate(MINUTE));
    world.jump_and_run(hour(1), 2 * MINUTE).await;
    first.shut_down().await;

    sleep(5 * MINUTE).await;
    assert_eq!(world.due_times(), [hour(1)]);
}

#[tokio::test(start_paused = true)]
async fn success_is_recorded_even_if_an_outage_expires_the_lock() {
    for attempts in [1, 3] {
        let mut world = World::new(HOUR).await;
        let first = world.start_with(Work::Takes(5 * SECOND), |schedule| schedule.attempts(attempts)).await;
        let _second = world.start_with(QUICK, |schedule| schedule.attempts(attempts)).await;

        // The successor counts the run as lost.
        world.jump_and_run(hour(1), 4 * SECOND).await;
        first.link.cut();
        sleep(TTL + 2 * SECOND).await;
        assert!(world.job().await.is_failing());
        first.link.heal();

        sleep(5 * MINUTE).await;
        assert_eq!(world.due_times(), [hour(1)]);
        let job = world.job().await;
        assert_eq!((job.is_failing(), job.last_success.unwrap().due), (false, hour(1)));
    }
}

#[tokio::test(start_paused = true)]
async fn late_result_does_not_affect_the_successors_run() {
    let mut world = World::new(HOUR).await;
    let first = world.start(Work::Takes(5 * SECOND)).await;
    let _second = world.start(Work::Hangs).await;

    world.jump_and_run(hour(1), 4 * SECOND).await;
    first.link.cut();
    sleep(2 * MINUTE).await;
    first.link.heal();

    sleep(MINUTE).await;
    let job = world.job().await;
    assert_eq!((job.running.unwrap().attempt, job.last_success, job.replicas.len()), (2, None, 2));
}

#[tokio::test(start_paused = true)]
async fn late_result_does_not_recreate_a_deleted_job() {
    let mut world = World::new(HOUR).await;
    let replica = world.start(Work::Takes(5 * SECOND)).await;
    world.jump_and_run(hour(1), 4 * SECOND).await;

    replica.link.cut();
    sleep(2 * TTL).await;
    assert!(world.admin.delete_schedule(JOB).await.unwrap());
    replica.link.heal();
    replica.shut_down().await;

    assert_eq!(world.admin.schedule(JOB).await.unwrap(), None);
}

#[tokio::test(start_paused = true)]
async fn a_removed_leader_does_not_recreate_a_deleted_job_by_recording_its_run() {
    let mut world = World::new(HOUR).await;
    let replica = world.start(Work::Takes(2 * SECOND)).await;
    world.jump_and_run(hour(1), SECOND).await;

    remove_unnoticed(&world.service, &replica);
    assert!(world.admin.delete_schedule(JOB).await.unwrap());
    replica.shut_down().await;

    assert_eq!(world.admin.schedule(JOB).await.unwrap(), None);
}

#[tokio::test(start_paused = true)]
async fn shutdown_refunds_a_claim_whose_outcome_was_unknown() {
    let mut world = World::new(HOUR).await;
    let first = world.start_with(QUICK, |schedule| schedule.attempts(1)).await;
    let _second = world.start_with(QUICK, |schedule| schedule.attempts(1)).await;

    // The claim is applied, but the leader gives up finding that out after the request timeout.
    let has_claimed = AtomicBool::new(false);
    world.service.on_call(move |call| match call.operation {
        Operation::Read | Operation::Write if has_claimed.load(Ordering::SeqCst) => Fault::Refuse,
        Operation::Write => {
            has_claimed.store(true, Ordering::SeqCst);
            Fault::LoseReply
        }
        _ => Fault::None,
    });
    world.jump_and_run(hour(1), SECOND).await;
    world.service.after(18 * SECOND, MemoryService::clear_on_call);
    first.shut_down().await;
    sleep(MINUTE).await;

    let runs: Vec<_> = world.runs().iter().map(|run| (run.replica, run.attempt)).collect();
    assert_eq!(runs, [(1, 1)]);
}

#[tokio::test(start_paused = true)]
async fn shutdown_while_claiming_a_run_does_not_consume_an_attempt() {
    for fault in [Fault::Delay(2 * SECOND), Fault::DelayReply(2 * SECOND), Fault::DelayReply(MINUTE)] {
        let mut world = World::new(HOUR).await;
        let first = world.start_with(QUICK, |schedule| schedule.attempts(1)).await;
        let _second = world.start_with(QUICK, |schedule| schedule.attempts(1)).await;

        inject_at_write(&world.service, 1, fault);
        world.jump_and_run(hour(1), SECOND).await;
        first.shut_down().await;

        sleep(MINUTE).await;
        let runs: Vec<_> = world.runs().iter().map(|run| (run.replica, run.attempt)).collect();
        assert_eq!(runs, [(1, 1)], "{fault:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn shutdown_does_not_hang_if_the_result_cannot_be_recorded() {
    let mut world = World::new(HOUR).await;
    let replica = world.start(Work::Takes(5 * SECOND)).await;
    world.jump_and_run(hour(1), SECOND).await;

    world.service.on_call(|call| if call.operation == Operation::Write { Fault::Deny } else { Fault::None });
    sleep(10 * SECOND).await;
    assert!(!replica.coordinator.status().borrow().is_healthy());

    let begun = Instant::now();
    replica.shut_down().await;
    assert!(begun.elapsed() <= TTL + 5 * SECOND);
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_cannot_claim_is_listed_as_overdue() {
    let mut world = World::new(HOUR).await;
    let _replica = world.start(QUICK).await;
    world.service.on_call(|call| if call.operation == Operation::Write { Fault::Deny } else { Fault::None });

    world.jump_and_run(hour(1), 55 * SECOND).await;
    assert!(!world.job().await.is_overdue());
    sleep(10 * SECOND).await;
    assert!(world.job().await.is_overdue());

    world.service.clear_on_call();
    sleep(10 * SECOND).await;
    assert_eq!(world.due_times(), [hour(1)]);
}

#[tokio::test(start_paused = true)]
async fn release_request_does_not_abort_a_long_run() {
    let mut world = World::new(HOUR).await;
    let _replica = world.start(Work::Takes(50 * MINUTE)).await;
    world.jump_and_run(hour(1), SECOND).await;

    world.admin.ask_to_release(Recipe::Schedule, JOB, "ops").await.unwrap();
    sleep(51 * MINUTE).await;
    assert_eq!(world.job().await.last_success.unwrap().attempt, 1);
}

#[tokio::test(start_paused = true)]
async fn a_newer_occurrence_replaces_a_waiting_retry() {
    let mut world = World::new(MINUTE).await;
    let _replica = world.start_with(Work::Fails, |schedule| schedule.backoff(HOUR)).await;

    sleep(2 * MINUTE + SECOND).await;
    let minute = |count| hour(0) + count * MINUTE;
    let runs: Vec<_> = world.runs().iter().map(|run| (run.due, run.start)).collect();
    assert_eq!(runs, [(minute(31), minute(31)), (minute(32), minute(32))]);
    assert_eq!(world.skips(), [[minute(31), minute(31)]]);
}

#[tokio::test(start_paused = true)]
async fn interrupted_manual_run_is_retried_while_the_job_is_paused() {
    let mut world = World::new(HOUR).await;
    let first = world.start(Work::Interruptible(MINUTE)).await;
    let _second = world.start(QUICK).await;
    world.admin.pause(JOB).await.unwrap();

    world.admin.run_now(JOB).await.unwrap();
    sleep(Duration::from_millis(10)).await;
    first.shut_down().await;

    sleep(2 * SECOND).await;
    let runs: Vec<_> = world.runs().iter().map(|run| (run.replica, run.has_succeeded)).collect();
    assert_eq!(runs, [(0, false), (1, true)]);
}

#[tokio::test(start_paused = true)]
async fn panic_in_the_skip_hook_does_not_stop_the_schedule() {
    let mut world = World::new(HOUR).await;
    let panic = |_| std::panic::resume_unwind(Box::new("in the hook"));
    let _replica = world.start_with(QUICK, move |schedule| schedule.on_skip(panic)).await;

    world.jump_and_run(hour(3) + MINUTE, MINUTE).await;
    assert_eq!(world.due_times(), [hour(3)]);
}

#[tokio::test(start_paused = true)]
async fn each_run_costs_two_commits_regardless_of_replica_count() {
    for count in [3, 12] {
        let mut world = World::new(10 * MINUTE).await;
        let mut replicas = Vec::new();
        for _ in 0..count {
            replicas.push(world.start(QUICK).await);
        }

        let commits = Arc::new(AtomicUsize::new(0));
        let counter = commits.clone();
        world.service.on_call(move |call| {
            use Operation::{Delete, Enqueue, UpdateEntry, Withdraw, Write};
            let is_commit = matches!(call.operation, Delete | Enqueue | UpdateEntry | Withdraw | Write);
            counter.fetch_add(usize::from(is_commit), Ordering::SeqCst);
            Fault::None
        });

        sleep(9 * MINUTE).await;
        assert_eq!(commits.load(Ordering::SeqCst), 0);
        sleep(12 * MINUTE).await;
        assert_eq!((world.runs().len(), commits.load(Ordering::SeqCst)), (2, 4));
    }
}

#[tokio::test(start_paused = true)]
async fn retry_backoff_doubles_up_to_an_hour() {
    let mut world = World::new(24 * HOUR).await;
    let _replica = world.start_with(Work::Fails, |schedule| schedule.attempts(5).backoff(20 * MINUTE)).await;
    world.jump_and_run(hour(24), SECOND).await;

    for minutes in [20, 40, 60, 60] {
        let job = world.job().await;
        let retry = job.last_failure.unwrap().ended_at + minutes * MINUTE;
        assert_eq!(job.next_run, Some(retry));
        world.jump_and_run(retry, SECOND).await;
    }
    assert_eq!(world.runs().len(), 5);
}

#[tokio::test(start_paused = true)]
async fn no_retry_starts_after_max_delay() {
    let mut world = World::new(HOUR).await;
    let _replica = world.start_with(Work::Fails, |schedule| schedule.max_delay(MINUTE)).await;

    // The third attempt would start after 90 s.
    world.jump_and_run(hour(1), 5 * MINUTE).await;
    assert_eq!(world.due_times(), [hour(1); 2]);
    assert_eq!(world.skips(), [[hour(1); 2]]);
}

/// The runs of a term share an entry, and the service checks only the entry.
#[tokio::test(start_paused = true)]
async fn late_guarded_write_is_not_applied_during_the_next_run() {
    let (service, coordinator) = MemoryService::for_test().await;
    let data = coordinator.register("data");
    data.write("old").await.unwrap();
    service.on_call(|call| match &call.path {
        Some(path) if call.operation == Operation::Write && path.name() == "data" => {
            Fault::DeliverLate(MINUTE)
        }
        _ => Fault::None,
    });

    // Each run gives up its write, which arrives during the next run.
    let work = async |run: Run| {
        sleep(10 * SECOND).await;
        assert!(timeout(SECOND, data.write_held(&run, "late")).await.is_err());
        Ok(())
    };
    let schedule = coordinator.schedule(JOB, Timetable::every(MINUTE - 5 * SECOND).unwrap());
    schedule.run(sleep(5 * MINUTE), work).await.unwrap();

    let job = coordinator.admin().schedule(JOB).await.unwrap().unwrap();
    assert!(job.last_success.is_some() && job.last_failure.is_none(), "{job:?}");
    assert_eq!(data.read().await.unwrap().unwrap().value, "old");
}
