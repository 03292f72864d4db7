//! The blocking API, with threads and a Python process sharing a key.

use std::time::Duration;

use leasehold::blocking::{SingleKeyClient, SingleKeyLock, wait_for};
use leasehold::redis::{self, RedisConfig};
use leasehold::{ErrorKind, LossReason};
use leasehold_fixtures::servers::RedisServer;
use leasehold_testkit::is_busy;

use super::fixture::{KEY, TTL, python, request, server, soon, token, until_free};

fn lock(endpoint: &str) -> SingleKeyLock {
    let builder = redis::SingleKeyClient::builder(RedisConfig::new(endpoint));
    SingleKeyClient::connect(builder).unwrap().lock(KEY).ttl(TTL)
}

/// Runs `work` on a thread that may block.
async fn on_a_thread<T: Send + 'static>(
    server: &RedisServer,
    work: impl FnOnce(SingleKeyLock) -> T + Send + 'static,
) -> T {
    let endpoint = server.endpoint();
    soon(tokio::task::spawn_blocking(move || work(lock(&endpoint)))).await.unwrap()
}

#[tokio::test]
#[ignore = "needs redis-py"]
async fn the_blocking_lock_and_redis_py_exclude_each_other() {
    let server = server().await;
    let mut python = python(&server, 0).await;
    let guard = on_a_thread(&server, |lock| lock.lock().unwrap()).await;
    assert!(guard.is_held() && guard.key() == KEY);
    assert_eq!(request(&mut python, &format!("acquire {KEY} 10 0")).await, "busy");
    soon(tokio::task::spawn_blocking(|| guard.release())).await.unwrap().unwrap();
    assert_eq!(request(&mut python, &format!("acquire {KEY} 10 0")).await, "got");
    on_a_thread(&server, |lock| {
        assert!(is_busy(lock.try_lock()));
        assert!(is_busy(lock.try_lock_for(Duration::from_secs(2))));
    })
    .await;
    assert_eq!(request(&mut python, "release").await, "released");
    on_a_thread(&server, |lock| lock.try_lock().expect("free").release().unwrap()).await;
}

#[tokio::test]
async fn the_closure_is_notified_of_lock_loss_and_a_panic_releases_the_key() {
    let server = server().await;
    assert!(on_a_thread(&server, |lock| lock.with(|held| held.is_held()).unwrap()).await);

    let (locked, is_locked) = tokio::sync::oneshot::channel();
    let endpoint = server.endpoint();
    let working = tokio::task::spawn_blocking(move || {
        lock(&endpoint).with(|held| {
            locked.send(()).unwrap();
            wait_for(held.lost(), Duration::from_secs(20))
        })
    });
    soon(is_locked).await.unwrap();

    server.command(&["DEL", KEY]).await;
    let error = soon(working).await.unwrap().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Lost);
    assert_eq!(error.loss_reason(), Some(LossReason::EntryRemoved));

    let panicking = on_a_thread(&server, |lock| {
        let panicked = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            lock.with(|_| panic!("panic under the lock")).unwrap();
        }));
        panicked.is_err()
    });
    assert!(panicking.await);
    until_free(&server).await;
}

#[tokio::test]
async fn a_thread_blocks_until_the_holder_releases_the_lock() {
    let server = server().await;
    let lock = on_a_thread(&server, |lock| lock).await;
    let held = on_a_thread(&server, |lock| lock.lock().unwrap()).await;
    let holder = token(&server).await;
    let waiting = tokio::task::spawn_blocking(move || lock.lock().unwrap());
    tokio::time::sleep(Duration::from_millis(200)).await;
    assert!(!waiting.is_finished());
    drop(held);
    let guard = soon(waiting).await.unwrap();
    assert!(guard.is_held());
    assert_ne!(token(&server).await, holder);
    soon(guard.into_async().release()).await.unwrap();
}

#[tokio::test]
async fn waiting_for_lock_loss_works_without_a_runtime() {
    let server = server().await;
    let guard = on_a_thread(&server, |lock| lock.lock().unwrap()).await;
    let held = guard.held();
    let waiting = std::thread::spawn(move || {
        assert_eq!(wait_for(held.lost(), Duration::ZERO), None);
        drop(guard);
        (wait_for(held.expiring(TTL), Duration::MAX), wait_for(held.lost(), Duration::ZERO))
    });
    let ended = soon(tokio::task::spawn_blocking(|| waiting.join())).await.unwrap().unwrap();
    assert_eq!(ended, (Some(()), Some(LossReason::Released.into())));
}
