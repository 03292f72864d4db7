//! Leaders that the application stops polling, while the driver renews the session.

use std::time::{Duration, SystemTime};

use leasehold::Schedule;
use leasehold::memory::{Fault, Operation};
use tokio::time::sleep;

use super::world::{HOUR, JOB, MINUTE, QUICK, Replica, SECOND, Work, World, hour};
use crate::fixture::few_or_all;

/// Starts an hourly job with a leader that runs `work`, and a standby.
async fn leader_and_standby(work: Work) -> (World, Replica, Replica) {
    let mut world = World::new(HOUR).await;
    let leader = world.start(work).await;
    let standby = world.start(QUICK).await;
    (world, leader, standby)
}

/// Returns the replica and the start of each run, and asserts that each is a first attempt.
fn starts(world: &World) -> Vec<(usize, SystemTime)> {
    let runs = world.runs();
    assert!(runs.iter().all(|run| run.attempt == 1), "{runs:?}");
    runs.iter().map(|run| (run.replica, run.start)).collect()
}

fn delay_replies_to_writes(world: &World, delay: Duration) {
    world.service.on_call(move |call| match call.operation {
        Operation::Write => Fault::DelayReply(delay),
        _ => Fault::None,
    });
}

#[tokio::test(start_paused = true)]
async fn a_standby_runs_a_minute_after_the_due_time_and_the_leader_comes_back() {
    let (world, leader, standby) = leader_and_standby(QUICK).await;
    leader.polls.stop();
    sleep(35 * MINUTE).await;
    assert_eq!(starts(&world), [(1, hour(1) + MINUTE)]);

    leader.polls.resume();
    standby.shut_down().await;
    world.pass(hour(2), MINUTE).await;
    assert_eq!(starts(&world)[1..], [(0, hour(2))]);
    assert_eq!(world.job().await.last_failure, None);
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_polls_within_the_minute_keeps_the_job() {
    let (world, leader, _standby) = leader_and_standby(QUICK).await;
    leader.polls.stop();
    world.pass(hour(1), 59 * SECOND).await;

    leader.polls.resume();
    sleep(HOUR).await;
    assert_eq!(starts(&world), [(0, hour(1) + 59 * SECOND), (0, hour(2))]);
}

#[tokio::test(start_paused = true)]
async fn a_stuck_standby_gives_up_a_minute_after_its_grant() {
    let (mut world, leader, standby) = leader_and_standby(QUICK).await;
    let _healthy = world.start(QUICK).await;
    standby.polls.stop();
    sleep(5 * MINUTE).await;

    leader.shut_down().await;
    sleep(59 * SECOND).await;
    assert_eq!(world.job().await.replicas.len(), 2);
    sleep(2 * SECOND).await;
    assert_eq!(world.job().await.replicas.len(), 1);

    world.pass(hour(1), MINUTE).await;
    assert_eq!(starts(&world), [(2, hour(1))]);
}

#[tokio::test(start_paused = true)]
async fn the_minute_counts_from_a_resume_or_a_request() {
    for is_request in [false, true] {
        let (world, leader, _standby) = leader_and_standby(QUICK).await;
        leader.polls.stop();
        world.admin.pause(JOB).await.unwrap();
        world.pass(hour(1), 10 * MINUTE).await;
        assert_eq!(world.job().await.replicas.len(), 2);

        if is_request {
            world.admin.run_now(JOB).await.unwrap();
        } else {
            world.admin.resume(JOB).await.unwrap();
        }
        sleep(5 * MINUTE).await;
        assert_eq!(starts(&world), [(1, hour(1) + 11 * MINUTE)]);
    }
}

#[tokio::test(start_paused = true)]
async fn the_minute_counts_from_the_record_of_a_long_run() {
    let (world, leader, _standby) = leader_and_standby(Work::Takes(70 * MINUTE)).await;
    world.pass(hour(1), MINUTE).await;

    // The leader never sees the reply to its record.
    delay_replies_to_writes(&world, 2 * SECOND);
    sleep(69 * MINUTE + SECOND).await;
    leader.polls.stop();
    world.service.clear_on_call();

    sleep(5 * MINUTE).await;
    assert_eq!(starts(&world), [(0, hour(1)), (1, hour(2) + 11 * MINUTE + 2 * SECOND)]);
}

#[tokio::test(start_paused = true)]
async fn a_claimed_run_is_never_taken_away() {
    // The leader gets stuck before the reply to its claim, or in its work.
    for stuck_after in [SECOND, 10 * SECOND] {
        let (world, leader, _standby) = leader_and_standby(Work::Takes(MINUTE)).await;
        delay_replies_to_writes(&world, 2 * SECOND);
        world.pass(hour(1), stuck_after).await;

        leader.polls.stop();
        world.pass(hour(2), 10 * MINUTE).await;
        assert!(world.job().await.is_overdue());

        leader.polls.resume();
        sleep(5 * MINUTE).await;
        let runs: Vec<_> = world.runs().iter().map(|run| (run.replica, run.has_succeeded)).collect();
        assert_eq!(runs, [(0, true); 2]);
    }
}

/// As when a neighbour with the same due time blocks the runtime.
#[tokio::test(start_paused = true)]
async fn the_timeout_ends_a_claim_before_its_work_has_begun() {
    let mut world = World::new(HOUR).await;
    let leader = world.start_with(QUICK, |schedule| schedule.timeout(5 * MINUTE)).await;
    let _standby = world.start(QUICK).await;

    delay_replies_to_writes(&world, 2 * SECOND);
    world.pass(hour(1), SECOND).await;
    leader.polls.stop();
    world.service.clear_on_call();

    sleep(10 * MINUTE).await;
    leader.polls.resume();
    sleep(MINUTE).await;
    let runs: Vec<_> = world.runs().iter().map(|run| (run.replica, run.attempt, run.start)).collect();
    assert_eq!(runs, [(1, 2, hour(1) + 5 * MINUTE + Schedule::DEFAULT_BACKOFF)]);
}

#[tokio::test(start_paused = true)]
async fn waiting_for_the_service_does_not_count() {
    for fault in [Fault::Deny, Fault::Refuse, Fault::LoseRequest] {
        let (world, _leader, _standby) = leader_and_standby(QUICK).await;
        let entry = world.job().await.replicas[0].entry;

        world
            .service
            .on_call(move |call| if call.operation == Operation::Write { fault } else { Fault::None });
        world.pass(hour(1), 10 * MINUTE).await;
        world.service.clear_on_call();

        sleep(MINUTE).await;
        assert_eq!(world.job().await.replicas[0].entry, entry, "{fault:?}");
        assert_eq!(world.dues(), [hour(1)]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_poll_at_the_last_moment_gives_a_single_run() {
    for millis in few_or_all(59_999..60_002, 59_995..60_005) {
        let (world, leader, _standby) = leader_and_standby(QUICK).await;
        world.service.on_call(|_| Fault::Delay(Duration::from_millis(1)));
        leader.polls.stop();
        world.pass(hour(1), Duration::from_millis(millis)).await;

        leader.polls.resume();
        sleep(5 * MINUTE).await;
        assert_eq!(starts(&world).len(), 1, "after {millis} ms");
        assert!(world.runs()[0].has_succeeded);
    }
}
