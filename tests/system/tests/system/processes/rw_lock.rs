//! The read/write lock.

use super::process::{LONG_TTL, SHORT_TTL, Service, on_every_service};

on_every_service!(
    readers_share_and_writers_are_exclusive,
    downgrade_admits_readers_from_other_processes,
    lock_is_released_when_its_holders_are_killed,
    writers_are_exclusive_under_load,
);

async fn readers_share_and_writers_are_exclusive(service: Service) {
    let [mut a, mut b, mut c] = service.processes(LONG_TTL).await;
    let one = a.acquire("r rw_lock read routes").await;
    let other = b.acquire("r rw_lock read routes").await;
    c.request_expecting("w rw_lock try_write routes", "busy").await;
    c.send("w rw_lock write routes").await;
    a.wait_for_queue("rw_lock", "routes", &[a.holder_label(), b.holder_label(), c.waiter_label()]).await;
    a.request_expecting("late rw_lock try_read routes", "busy").await;
    a.request_expecting("r release", "released").await;
    b.request_expecting("r release", "released").await;
    let writer = c.expect_grant("w").await;
    assert!(writer > one && writer > other);
    a.request_expecting("r rw_lock try_read routes", "busy").await;
    a.request_expecting("w rw_lock try_write routes", "busy").await;
    c.request_expecting("w release", "released").await;
    assert!(a.acquire("r rw_lock try_read routes").await > writer);
}

async fn downgrade_admits_readers_from_other_processes(service: Service) {
    let [mut a, mut b, mut c] = service.processes(LONG_TTL).await;
    let writer = a.acquire("w rw_lock write routes").await;
    b.send("r rw_lock read routes").await;
    a.wait_for_queue("rw_lock", "routes", &[a.holder_label(), b.waiter_label()]).await;
    c.send("w rw_lock write routes").await;
    a.wait_for_queue("rw_lock", "routes", &[a.holder_label(), b.waiter_label(), c.waiter_label()]).await;
    a.request_expecting("w downgrade", "downgraded").await;
    let reader = b.expect_grant("r").await;
    assert!(reader > writer);
    b.wait_for_queue("rw_lock", "routes", &[a.holder_label(), b.holder_label(), c.waiter_label()]).await;
    a.request_expecting("w release", "released").await;
    b.wait_for_queue("rw_lock", "routes", &[b.holder_label(), c.waiter_label()]).await;
    b.request_expecting("r release", "released").await;
    assert!(c.expect_grant("w").await > reader);
}

async fn lock_is_released_when_its_holders_are_killed(service: Service) {
    let [mut a, mut b, mut c] = service.processes(SHORT_TTL).await;
    let writer = a.acquire("w rw_lock write routes").await;
    b.send("r rw_lock read routes").await;
    b.wait_for_queue("rw_lock", "routes", &[a.holder_label(), b.waiter_label()]).await;
    c.send("r rw_lock read routes").await;
    b.wait_for_queue("rw_lock", "routes", &[a.holder_label(), b.waiter_label(), c.waiter_label()]).await;
    a.kill().await;
    assert!(b.expect_grant("r").await > writer);
    assert!(c.expect_grant("r").await > writer);
    b.wait_for_queue("rw_lock", "routes", &[b.holder_label(), c.holder_label()]).await;
    // Killed readers also free the lock for a writer.
    let mut d = service.process(SHORT_TTL).await;
    d.send("w rw_lock write routes").await;
    d.wait_for_queue("rw_lock", "routes", &[b.holder_label(), c.holder_label(), d.waiter_label()]).await;
    b.kill().await;
    c.kill().await;
    assert!(d.expect_grant("w").await > writer);
}

async fn writers_are_exclusive_under_load(service: Service) {
    let dir = tempfile::tempdir().expect("a directory");
    let mut processes: [_; 4] = service.processes(LONG_TTL).await;
    let stress = format!("s rw_lock stress routes {} 60", dir.path().display());
    for process in &mut processes {
        process.send(&stress).await;
    }
    for process in &mut processes {
        assert_eq!(process.receive("s").await, "done");
    }
}
