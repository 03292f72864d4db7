//! Clocks that jump backwards, and timetable changes.

use std::time::{Duration, UNIX_EPOCH};

use leasehold::Timetable;
use tokio::time::sleep;

use super::fixture::{DAY, HOUR, JOB, MINUTE, QUICK, SECOND, Work, World, hour};

#[tokio::test(start_paused = true)]
async fn clock_reset_to_1970_does_not_trigger_decades_of_catch_up() {
    let mut world = World::new(HOUR).await;
    let _replica = world.start_with(QUICK, |schedule| schedule.catch_up(u32::MAX)).await;
    world.jump_and_run(hour(1), MINUTE).await;

    // As on a machine without a battery, which boots twice.
    for _ in 0..2 {
        world.jump_and_run(UNIX_EPOCH + SECOND, MINUTE).await;
        world.jump_and_run(UNIX_EPOCH + 2 * HOUR, MINUTE).await;
    }
    world.jump_and_run(hour(1) + 10 * MINUTE, MINUTE).await;
    world.jump_and_run(hour(3), MINUTE).await;

    let mut due_times = world.due_times();
    due_times.retain(|due| *due > UNIX_EPOCH + 2 * HOUR);
    assert_eq!(due_times, [1, 2, 3].map(hour));
}

#[tokio::test(start_paused = true)]
async fn correcting_a_fast_clock_does_not_repeat_the_early_occurrence() {
    let mut world = World::new(MINUTE).await;
    let _replica = world.start(QUICK).await;
    let minute = |count| hour(0) + count * MINUTE;

    world.service.set_wall_time(minute(50));
    sleep(2 * SECOND).await;
    world.jump_and_run(minute(30) + 30 * SECOND, 22 * MINUTE).await;

    let expected = [50].into_iter().chain(31..=49).chain(51..=52);
    assert_eq!(world.due_times(), expected.map(minute).collect::<Vec<_>>());
}

#[tokio::test(start_paused = true)]
async fn interrupted_run_is_retried_by_a_successor_with_a_slow_clock() {
    for behind in [7 * MINUTE, 3 * DAY] {
        let mut world = World::new(DAY).await;
        let first = world.start(Work::Interruptible(HOUR)).await;
        world.jump_and_run(hour(24), MINUTE).await;
        first.shut_down().await;

        world.service.set_wall_time(hour(24) + MINUTE - behind);
        let _second = world.start(QUICK).await;
        world.jump_and_run(hour(24) + 2 * MINUTE, MINUTE).await;
        assert_eq!(world.due_times(), [hour(24); 2]);
        assert!(world.skips().is_empty());
    }
}

/// Pauses a job whose period is `first`, deploys each period in `changes` at ten past the given
/// hour, and resumes the job.
async fn change_during_a_pause(first: Duration, changes: &[(u32, Duration)], catch_up: u32) -> World {
    let mut world = World::new(first).await;
    let mut replica = world.start(QUICK).await;
    world.admin.pause(JOB).await.unwrap();

    for (time, period) in changes {
        replica.shut_down().await;
        world.service.set_wall_time(hour(*time) + 10 * MINUTE);
        world.timetable = Timetable::every(*period).unwrap();
        replica = world.start_with(QUICK, |schedule| schedule.catch_up(catch_up)).await;
    }

    world.admin.resume(JOB).await.unwrap();
    sleep(MINUTE).await;
    world
}

#[tokio::test(start_paused = true)]
async fn catch_up_uses_the_timetable_that_was_active_at_the_time() {
    let world = change_during_a_pause(HOUR, &[(24, DAY), (30, 2 * DAY)], 1).await;
    assert_eq!(world.due_times(), [hour(24)]);
    assert_eq!(world.skips(), [[hour(1), hour(23)]]);

    let world = change_during_a_pause(DAY, &[(24, HOUR), (27, 2 * HOUR)], u32::MAX).await;
    assert_eq!(world.due_times(), [24, 25, 26, 27].map(hour));
}

#[tokio::test(start_paused = true)]
async fn runs_older_than_the_timetable_history_are_reported_as_skipped() {
    let changes: Vec<_> = (1..=9).map(|count| (2 * count, HOUR * (1 + count % 2))).collect();
    let world = change_during_a_pause(HOUR, &changes, u32::MAX).await;

    assert_eq!(world.skips(), [[hour(1), hour(2)]]);
    assert_eq!(world.due_times(), [4, 5, 6, 8, 9, 10, 12, 13, 14, 16, 17, 18].map(hour));
}

#[tokio::test(start_paused = true)]
async fn a_new_timetable_on_a_slow_clock_does_not_repeat_the_last_occurrence() {
    let mut world = World::new(HOUR).await;
    let old = world.start(QUICK).await;
    world.jump_and_run(hour(1), MINUTE).await;
    old.shut_down().await;

    world.service.set_wall_time(hour(1) - 2 * MINUTE);
    world.timetable = Timetable::every(30 * MINUTE).unwrap();
    let _new = world.start(QUICK).await;
    sleep(35 * MINUTE).await;

    assert_eq!(world.due_times(), [hour(1), hour(1) + 30 * MINUTE]);
}
