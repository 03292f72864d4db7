//! What becomes of a pause when the service loses its data.

use leasehold::schedule::ScheduleState;
use tokio::time::sleep;

use super::fixture::{HOUR, JOB, MINUTE, QUICK, World, hour};

#[tokio::test(start_paused = true)]
async fn a_paused_schedule_stays_paused_until_it_is_resumed() {
    let mut world = World::new(HOUR).await;
    let _leader = world.start(QUICK).await;
    world.admin.pause(JOB).await.unwrap();

    for _ in 0..2 {
        sleep(MINUTE).await;
        world.service.restart_without_data();
    }
    sleep(2 * HOUR).await;

    assert_eq!(world.job().await.state, ScheduleState::Paused);
    assert!(world.runs().is_empty());

    world.admin.resume(JOB).await.unwrap();
    sleep(MINUTE).await;
    assert_eq!(world.due_times(), [hour(2)]);
}

#[tokio::test(start_paused = true)]
async fn a_standby_restores_the_pause_that_it_saw() {
    let mut world = World::new(HOUR).await;
    let leader = world.start(QUICK).await;
    let _standby = world.start(QUICK).await;
    world.admin.pause(JOB).await.unwrap();
    sleep(2 * MINUTE).await;

    leader.kill();
    world.service.restart_without_data();
    sleep(2 * HOUR).await;

    assert_eq!(world.job().await.state, ScheduleState::Paused);
    assert!(world.runs().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_resumed_schedule_is_not_paused_again() {
    let mut world = World::new(HOUR).await;
    let _replicas = [world.start(QUICK).await, world.start(QUICK).await];
    world.admin.pause(JOB).await.unwrap();
    sleep(2 * MINUTE).await;
    world.admin.resume(JOB).await.unwrap();
    sleep(2 * MINUTE).await;

    world.service.restart_without_data();
    sleep(HOUR).await;

    assert_eq!(world.due_times(), [hour(1)]);
}
