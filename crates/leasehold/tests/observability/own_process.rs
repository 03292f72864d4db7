//! The warning about a task that may wait for itself.

use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::test_service::{TestService, run_until_idle};

const WARNING: &str = "waiting for own process";
const MINUTE: Duration = Duration::from_secs(60);

#[tokio::test(start_paused = true)]
async fn locking_twice_warns_once_per_hold_even_behind_a_remote_waiter() {
    let test_service = TestService::new();
    let (node, remote) = (test_service.node().await, test_service.node().await);
    let _guard = node.mutex("a").lock().await.unwrap();
    tokio::spawn(async move { remote.mutex("a").lock().await });
    run_until_idle().await;
    for _ in 0..3 {
        assert!(node.mutex("a").try_lock_for(MINUTE).await.unwrap().is_none());
    }
    let warning = test_service.trace.event(WARNING);
    assert_eq!((&*warning.fields["lock"], warning.seconds("waited").round()), ("a", 10.0));

    let _reader = node.rw_lock("b").read().await.unwrap();
    assert!(node.rw_lock("b").try_write_for(MINUTE).await.unwrap().is_none());
    assert_eq!(test_service.trace.events(WARNING).len(), 2);
}

#[tokio::test(start_paused = true)]
async fn turns_remote_holders_and_permits_cause_no_warning() {
    let test_service = TestService::new();
    let (node, remote) = (test_service.node().await, test_service.node().await);
    let mut tasks = JoinSet::new();
    for _ in 0..20 {
        let (mutex, semaphore) = (node.mutex("a"), node.semaphore("b", 10));
        tasks.spawn(async move { mutex.with(async |_| sleep(Duration::from_secs(9)).await).await.unwrap() });
        tasks.spawn(async move { semaphore.with(async |_| sleep(MINUTE).await).await.unwrap() });
    }
    tasks.join_all().await;
    let _guard = remote.mutex("a").lock().await.unwrap();
    assert!(node.mutex("a").try_lock_for(MINUTE).await.unwrap().is_none());
    assert!(test_service.trace.events(WARNING).is_empty());
}
