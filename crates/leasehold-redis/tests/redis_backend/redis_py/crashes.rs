//! Holders that are killed.

use leasehold_fixtures::process::Worker;

use super::fixture::*;

#[tokio::test]
#[ignore = "needs redis-py"]
async fn lock_passes_from_killed_python_to_leasehold() {
    let mut record = record_interop();
    let server = server().await;
    let lock = lock(&server.endpoint()).await;
    let mut python = python(&server, 0).await;
    assert_eq!(request(&mut python, &format!("acquire {KEY} {} 0", TTL.as_secs())).await, "got");
    let waiting = tokio::spawn(async move { lock.lock().await.unwrap() });
    python.kill().await;
    let guard = soon(waiting).await.unwrap();
    guard.release().await.unwrap();
    record.add_acquisitions(2);
}

#[tokio::test]
#[ignore = "needs redis-py"]
async fn lock_passes_from_killed_leasehold_to_python() {
    let mut record = record_interop();
    let server = server().await;
    let mut python = python(&server, 0).await;
    let ttl = TTL.as_millis().to_string();
    let mut ours = Worker::start_test("redis_py::single_key_worker::run", &[&server.endpoint(), KEY, &ttl]);
    ours.expect("held").await;
    // The holder renews the key beyond its TTL.
    assert_eq!(request(&mut python, &format!("acquire {KEY} 10 {}", TTL.as_secs() + 1)).await, "busy");
    ours.kill().await;
    assert_eq!(request(&mut python, &format!("acquire {KEY} 10 30")).await, "got");
    record.add_acquisitions(2);
}
