//! Leaders that the application stops polling, while the driver renews the session.

use std::time::{Duration, SystemTime};

use leasehold::Schedule;
use leasehold::memory::{Fault, Operation};
use tokio::time::sleep;

use super::fixture::{HOUR, JOB, MINUTE, QUICK, Replica, SECOND, Work, World, hour};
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
async fn standby_replaces_a_stuck_leader_a_minute_after_the_due_time() {
    let (world, leader, standby) = leader_and_standby(QUICK).await;
    leader.polls.stop();
    sleep(35 * MINUTE).await;
    assert_eq!(starts(&world), [(1, hour(1) + MINUTE)]);

    leader.polls.resume();
    standby.shut_down().await;
    world.jump_and_run(hour(2), MINUTE).await;
    assert_eq!(starts(&world)[1..], [(0, hour(2))]);
    assert_eq!(world.job().await.last_failure, None);
}

#[tokio::test(start_paused = true)]
async fn leader_stuck_for_under_a_minute_keeps_the_job() {
    let (world, leader, _standby) = leader_and_standby(QUICK).await;
    leader.polls.stop();
    world.jump_and_run(hour(1), 59 * SECOND).await;

    leader.polls.resume();
    sleep(HOUR).await;
    assert_eq!(starts(&world), [(0, hour(1) + 59 * SECOND), (0, hour(2))]);
}

#[tokio::test(start_paused = true)]
async fn stuck_standby_steps_down_a_minute_after_being_elected() {
    let (mut world, leader, standby) = leader_and_standby(QUICK).await;
    let _healthy = world.start(QUICK).await;
    standby.polls.stop();
    sleep(5 * MINUTE).await;

    leader.shut_down().await;
    sleep(59 * SECOND).await;
    assert_eq!(world.job().await.replicas.len(), 2);
    sleep(2 * SECOND).await;
    assert_eq!(world.job().await.replicas.len(), 1);

    world.jump_and_run(hour(1), MINUTE).await;
    assert_eq!(starts(&world), [(2, hour(1))]);
}

#[tokio::test(start_paused = true)]
async fn takeover_timer_starts_when_the_job_is_resumed_or_run_manually() {
    for is_request in [false, true] {
        let (world, leader, _standby) = leader_and_standby(QUICK).await;
        leader.polls.stop();
        world.admin.pause(JOB).await.unwrap();
        world.jump_and_run(hour(1), 10 * MINUTE).await;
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
async fn takeover_timer_starts_when_a_long_run_is_recorded() {
    let (world, leader, _standby) = leader_and_standby(Work::Takes(70 * MINUTE)).await;
    world.jump_and_run(hour(1), MINUTE).await;

    // The leader never sees the reply to its record.
    delay_replies_to_writes(&world, 2 * SECOND);
    sleep(69 * MINUTE + SECOND).await;
    leader.polls.stop();
    world.service.clear_on_call();

    sleep(5 * MINUTE).await;
    assert_eq!(starts(&world), [(0, hour(1)), (1, hour(2) + 11 * MINUTE + 2 * SECOND)]);
}

#[tokio::test(start_paused = true)]
async fn stuck_leader_keeps_a_run_it_has_already_claimed() {
    // The leader gets stuck before the reply to its claim, or in its work.
    for stuck_after in [SECOND, 10 * SECOND] {
        let (world, leader, _standby) = leader_and_standby(Work::Takes(MINUTE)).await;
        delay_replies_to_writes(&world, 2 * SECOND);
        world.jump_and_run(hour(1), stuck_after).await;

        leader.polls.stop();
        world.jump_and_run(hour(2), 10 * MINUTE).await;
        assert!(world.job().await.is_overdue());

        leader.polls.resume();
        sleep(5 * MINUTE).await;
        let runs: Vec<_> = world.runs().iter().map(|run| (run.replica, run.has_succeeded)).collect();
        assert_eq!(runs, [(0, true); 2]);
    }
}

/// As when a neighbour with the same due time blocks the runtime.
#[tokio::test(start_paused = true)]
async fn claimed_run_times_out_even_if_its_work_never_starts() {
    let mut world = World::new(HOUR).await;
    let leader = world.start_with(QUICK, |schedule| schedule.timeout(5 * MINUTE)).await;
    let _standby = world.start(QUICK).await;

    delay_replies_to_writes(&world, 2 * SECOND);
    world.jump_and_run(hour(1), SECOND).await;
    leader.polls.stop();
    world.service.clear_on_call();

    sleep(10 * MINUTE).await;
    leader.polls.resume();
    sleep(MINUTE).await;
    let runs: Vec<_> = world.runs().iter().map(|run| (run.replica, run.attempt, run.start)).collect();
    assert_eq!(runs, [(1, 2, hour(1) + 5 * MINUTE + Schedule::DEFAULT_BACKOFF)]);
}

#[tokio::test(start_paused = true)]
async fn leader_waiting_for_the_service_is_not_considered_stuck() {
    for fault in [Fault::Deny, Fault::Refuse, Fault::LoseRequest] {
        let (world, _leader, _standby) = leader_and_standby(QUICK).await;
        let entry = world.job().await.replicas[0].entry;

        world
            .service
            .on_call(move |call| if call.operation == Operation::Write { fault } else { Fault::None });
        world.jump_and_run(hour(1), 10 * MINUTE).await;
        world.service.clear_on_call();

        sleep(MINUTE).await;
        assert_eq!(world.job().await.replicas[0].entry, entry, "{fault:?}");
        assert_eq!(world.due_times(), [hour(1)]);
    }
}

#[tokio::test(start_paused = true)]
async fn leader_resuming_at_the_takeover_deadline_causes_no_duplicate_run() {
    for millis in few_or_all(59_999..60_002, 59_995..60_005) {
        let (world, leader, _standby) = leader_and_standby(QUICK).await;
        world.service.on_call(|_| Fault::Delay(Duration::from_millis(1)));
        leader.polls.stop();
        world.jump_and_run(hour(1), Duration::from_millis(millis)).await;

        leader.polls.resume();
        sleep(5 * MINUTE).await;
        assert_eq!(starts(&world).len(), 1, "after {millis} ms");
        assert!(world.runs()[0].has_succeeded);
    }
}
