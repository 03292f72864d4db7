//! Scenarios that have caused bugs in other schedulers.

use std::iter::successors;
use std::time::{Duration, UNIX_EPOCH};

use leasehold::Timetable;
use leasehold::memory::{Fault, Operation};
use leasehold_testkit::SeededRng;
use tokio::time::sleep;

use super::fixture::{DAY, HOUR, MINUTE, QUICK, SECOND, TTL, Work, World, hour};

/// As in gocron 841 and ShedLock 6.
#[tokio::test(start_paused = true)]
async fn s01_clock_skew_does_not_duplicate_runs() {
    let mut world = World::new(MINUTE).await;
    let mut replicas = Vec::new();
    for seconds_behind in [0, 100, 200, 290] {
        let replica = world.start(QUICK).await;
        replica.link.set_wall_time(world.service.wall_time() - seconds_behind * SECOND);
        replicas.push(replica);
    }

    // Each successor's clock passes occurrences that have already run.
    for replica in replicas {
        sleep(4 * MINUTE).await;
        replica.shut_down().await;
    }
    let expected = (31..=41).map(|minute| hour(0) + minute * MINUTE);
    assert_eq!(world.due_times(), expected.collect::<Vec<_>>());
}

/// As in Sidekiq 6804 and dkron 1210.
#[tokio::test(start_paused = true)]
async fn s02_failover_at_the_due_time_only_delays_the_run() {
    let mut world = World::new(HOUR).await;
    let first = world.start(QUICK).await;
    let _second = world.start(QUICK).await;

    first.kill();
    world.jump_and_run(hour(1), 2 * TTL).await;
    let [run] = world.runs()[..] else { panic!("{:?}", world.runs()) };
    assert_eq!((run.replica, run.due), (1, hour(1)));
    assert!(run.start <= hour(1) + TTL);
}

/// As in River 791.
#[tokio::test(start_paused = true)]
async fn s03_run_missed_during_downtime_starts_on_restart() {
    let mut world = World::new(HOUR).await;
    world.start(QUICK).await.shut_down().await;

    world.jump_and_run(hour(1), 5 * MINUTE).await;
    assert!(world.job().await.is_overdue());
    let _replica = world.start(QUICK).await;
    assert_eq!(world.due_times(), [hour(1)]);
}

/// As in Kubernetes 42649 and APScheduler 526.
#[tokio::test(start_paused = true)]
async fn s04_ten_years_of_missed_runs_coalesce_into_one() {
    let mut world = World::new(SECOND).await;
    world.start(Work::Hangs).await.shut_down().await;

    let later = hour(10 * 365 * 24);
    world.service.set_wall_time(later);
    let _replica = world.start(Work::Hangs).await;
    assert_eq!(world.due_times(), [later]);
    assert_eq!(world.skips(), [[hour(0) + 30 * MINUTE + SECOND, later - SECOND]]);
}

/// As in ShedLock 1596 and apalis 334.
#[tokio::test(start_paused = true)]
async fn s05_runs_longer_than_the_period_do_not_overlap() {
    let mut world = World::new(MINUTE).await;
    let slow = Work::Takes(150 * SECOND);
    let _first = world.start(slow).await;
    sleep(2 * MINUTE).await;
    let _second = world.start(slow).await;

    sleep(10 * MINUTE).await;
    let runs = world.runs();
    assert_eq!(runs.len(), 5);
    assert!(runs.is_sorted_by(|earlier, later| earlier.start + 150 * SECOND <= later.start), "{runs:?}");
}

/// As in apalis 503.
#[tokio::test(start_paused = true)]
async fn s06_failing_job_is_retried_on_other_replicas_with_backoff() {
    let mut world = World::new(DAY).await;
    let _replicas =
        [world.start(Work::Fails).await, world.start(Work::Fails).await, world.start(Work::Fails).await];

    world.jump_and_run(hour(24), 20 * MINUTE).await;
    let runs: Vec<_> = world.runs().iter().map(|run| (run.replica, run.attempt, run.start)).collect();
    assert_eq!(runs, [(0, 1, hour(24)), (1, 2, hour(24) + 30 * SECOND), (2, 3, hour(24) + 90 * SECOND)]);
    assert_eq!(world.job().await.last_failure.unwrap().error.unwrap(), "the disk is full");
}

/// As in Sidekiq 4069.
#[tokio::test(start_paused = true)]
async fn s07_crashing_job_takes_down_only_three_replicas() {
    let mut world = World::new(DAY).await;
    let mut replicas = Vec::new();
    for _ in 0..8 {
        replicas.push(world.start(Work::Crashes).await);
    }

    world.jump_and_run(hour(24), 10 * MINUTE).await;
    let job = world.job().await;
    assert_eq!((world.runs().len(), job.replicas.len(), job.failures), (3, 5, 3));
    assert!(job.last_failure.unwrap().error.unwrap().contains("was lost"));
}

/// As in ShedLock 2223.
#[tokio::test(start_paused = true)]
async fn s08_a_hung_job_times_out_and_later_occurrences_run() {
    let mut world = World::new(HOUR).await;
    let _replica = world.start_with(Work::Hangs, |schedule| schedule.timeout(MINUTE).attempts(1)).await;

    // The default grace period is unlimited, but a timeout allows only 20 s.
    world.jump_and_run(hour(1), MINUTE + 19 * SECOND).await;
    assert!(world.job().await.running.is_some());
    sleep(2 * SECOND).await;
    assert!(world.job().await.last_failure.unwrap().error.unwrap().contains("timed out after 1m"));

    // The entry stays for a TTL, because the work's threads may still run.
    world.jump_and_run(hour(2), TTL - 3 * SECOND).await;
    assert_eq!(world.due_times(), [hour(1)]);
    sleep(2 * SECOND).await;
    assert_eq!(world.due_times(), [hour(1), hour(2)]);
}

/// As in Dagster 13597 and db-scheduler 124.
#[tokio::test(start_paused = true)]
async fn s09_a_rolling_deploy_changes_the_timetable_without_an_extra_run() {
    let mut world = World::new(DAY).await;
    let old = [world.start(QUICK).await, world.start(QUICK).await];
    world.jump_and_run(hour(24), MINUTE).await;

    world.service.set_wall_time(hour(39) + 20 * MINUTE);
    world.timetable = Timetable::every(HOUR).unwrap();
    let mut new = Vec::new();
    for replica in old {
        new.push(world.start(QUICK).await);
        replica.shut_down().await;
        sleep(MINUTE).await;
    }

    world.jump_and_run(hour(40), MINUTE).await;
    assert_eq!(world.due_times(), [hour(24), hour(40)]);
}

/// As in ElasticJob 2090.
#[tokio::test(start_paused = true)]
async fn s10_deploy_between_due_times_does_not_trigger_a_run() {
    let mut world = World::new(DAY).await;
    for time in [hour(15), hour(24), hour(30), hour(39)] {
        world.service.set_wall_time(time);
        let replica = world.start(QUICK).await;
        sleep(MINUTE).await;
        replica.shut_down().await;
    }
    assert_eq!(world.due_times(), [hour(24)]);
}

/// As in sidekiq-scheduler 283 and Quartz 270.
#[tokio::test(start_paused = true)]
async fn s12_schedule_continues_after_a_clock_correction() {
    let beyond_rfc_3339 = hour(0) + 9000 * 365 * DAY;
    for wrong in [hour(3), hour(20 * 365 * 24), beyond_rfc_3339, UNIX_EPOCH, UNIX_EPOCH - DAY] {
        let mut world = World::new(HOUR).await;
        let _replica = world.start(QUICK).await;
        world.jump_and_run(hour(1), MINUTE).await;

        world.jump_and_run(wrong + MINUTE, MINUTE).await;
        world.jump_and_run(hour(1) + 10 * MINUTE, MINUTE).await;
        world.jump_and_run(hour(2), MINUTE).await;

        let mut due_times = world.due_times();
        due_times.retain(|due| (hour(0)..=hour(2)).contains(due));
        assert_eq!(due_times, [hour(1), hour(2)], "after {wrong:?}");
    }
}

/// As in dkron 998.
#[tokio::test(start_paused = true)]
async fn s13_an_outage_at_the_due_time_delays_the_run() {
    for outage in [3 * SECOND, 10 * MINUTE] {
        let mut world = World::new(HOUR).await;
        let _replicas = [world.start(QUICK).await, world.start(QUICK).await];

        world.service.pause_for(outage);
        world.jump_and_run(hour(1), outage + 3 * MINUTE).await;
        assert_eq!(world.due_times(), [hour(1)], "after {outage:?}");
        assert!(world.runs()[0].has_succeeded);
    }
}

/// As in IHP 2644.
#[tokio::test(start_paused = true)]
async fn s14_deploys_that_interrupt_a_run_do_not_consume_attempts() {
    let mut world = World::new(DAY).await;
    let work = Work::Interruptible(5 * MINUTE);
    let mut replica = world.start(work).await;
    world.jump_and_run(hour(24), SECOND).await;

    for _ in 0..5 {
        sleep(MINUTE).await;
        let successor = world.start(work).await;
        std::mem::replace(&mut replica, successor).shut_down().await;
    }
    sleep(6 * MINUTE).await;

    let runs = world.runs();
    assert!(runs.iter().all(|run| (run.due, run.attempt) == (hour(24), 1)), "{runs:?}");
    assert_eq!(
        runs.iter().map(|run| run.has_succeeded).collect::<Vec<_>>(),
        [false, false, false, false, false, true]
    );
}

#[tokio::test(start_paused = true)]
async fn s15_each_occurrence_starts_once_despite_lost_and_late_requests() {
    let late = Fault::DeliverLate(Duration::from_secs(40));
    let faults =
        [Fault::Refuse, Fault::Deny, Fault::LoseRequest, Fault::LoseReply, Fault::Delay(7 * SECOND), late];
    for (seed, fault) in (0..).zip(faults) {
        let mut world = World::new(MINUTE).await;
        let at_most_once = |schedule: leasehold::Schedule| schedule.attempts(1).catch_up(u32::MAX);
        let _replicas =
            [world.start_with(QUICK, at_most_once).await, world.start_with(QUICK, at_most_once).await];

        let rng = SeededRng::new(seed);
        world.service.on_call(move |call| match call.operation {
            Operation::Read | Operation::Write if rng.chance(400) => fault,
            _ => Fault::None,
        });
        sleep(30 * MINUTE).await;
        world.service.clear_on_call();
        sleep(2 * MINUTE + 30 * SECOND).await;

        let expected = successors(Some(hour(0) + 31 * MINUTE), |due| Some(*due + MINUTE)).take(32);
        assert_eq!(world.due_times(), expected.collect::<Vec<_>>(), "{fault:?}");
        assert_eq!(world.job().await.last_failure, None, "{fault:?}");
    }
}
