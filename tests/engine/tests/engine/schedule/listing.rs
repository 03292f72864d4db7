//! When a job is listed as overdue or failing.

use leasehold::schedule::ScheduleState;
use tokio::time::sleep;

use super::fixture::{HOUR, JOB, MINUTE, QUICK, SECOND, TTL, Work, World, hour};

/// Asserts that the running job becomes overdue within the next two seconds.
async fn assert_becomes_overdue(world: &World) {
    assert_eq!(world.job().await.state, ScheduleState::Running);

    sleep(2 * SECOND).await;
    let job = world.job().await;
    assert!(job.is_overdue() && job.running.is_some(), "{job:?}");
}

#[tokio::test(start_paused = true)]
async fn hung_job_is_overdue_a_minute_after_the_next_run_is_due() {
    let mut world = World::new(HOUR).await;
    let _replica = world.start(Work::Hangs).await;
    world.jump_and_run(hour(1), SECOND).await;

    world.jump_and_run(hour(2), 59 * SECOND).await;
    assert_becomes_overdue(&world).await;

    world.admin.pause(JOB).await.unwrap();
    assert_eq!(world.job().await.state, ScheduleState::Running);

    world.admin.resume(JOB).await.unwrap();
    sleep(59 * SECOND).await;
    assert_becomes_overdue(&world).await;
}

#[tokio::test(start_paused = true)]
async fn slow_job_is_overdue_only_after_twice_its_last_duration() {
    let mut world = World::new(MINUTE).await;
    let slow = world.start(Work::Takes(5 * MINUTE)).await;
    let _hung = world.start(Work::Hangs).await;
    sleep(2 * MINUTE).await;

    slow.shut_down().await;
    sleep(11 * MINUTE - SECOND).await;
    assert_becomes_overdue(&world).await;
}

#[tokio::test(start_paused = true)]
async fn repeatedly_interrupted_job_is_listed_as_failing() {
    let mut world = World::new(HOUR).await;
    let work = Work::Interruptible(20 * MINUTE);
    let mut replica = world.start(work).await;
    world.jump_and_run(hour(1), SECOND).await;

    for _ in 0..4 {
        assert!(!world.job().await.is_failing());
        sleep(15 * MINUTE).await;
        replica.shut_down().await;
        replica = world.start(work).await;
    }
    let job = world.job().await;
    assert_eq!((job.is_failing(), job.failures), (true, 0));

    sleep(21 * MINUTE).await;
    assert!(!world.job().await.is_failing());
}

#[tokio::test(start_paused = true)]
async fn retry_after_a_crash_can_be_skipped_with_no_replica_running() {
    let mut world = World::new(HOUR).await;
    let killed = world.start(Work::Hangs).await;
    world.jump_and_run(hour(1), SECOND).await;
    killed.kill();
    sleep(2 * TTL).await;

    let skipped = world.admin.resume_skipping(JOB).await.unwrap().unwrap();
    assert_eq!([skipped.first, skipped.last], [hour(1); 2]);

    let _restarted = world.start(QUICK).await;
    sleep(5 * MINUTE).await;
    assert_eq!(world.due_times(), [hour(1)]);
    assert_eq!(world.job().await.failures, 1);
}
