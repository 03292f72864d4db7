//! A key shared with redis-py.

use std::time::Duration;

use leasehold::{ErrorKind, LossReason};
use leasehold_fixtures::interop::handoff_rounds;
use leasehold_redis::{RedisConfig, SingleKeyClient};
use leasehold_testkit::is_busy;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::fixture::*;

#[tokio::test]
#[ignore = "needs redis-py"]
async fn clients_exclude_each_other() {
    let server = server().await;
    let lock = lock(&server.endpoint()).await;
    let mut python = python(&server, 0).await;
    let guard = lock.lock().await.unwrap();
    assert!(guard.is_held());
    // The token has redis-py's format.
    let token = token(&server).await;
    assert!(token.len() == 32 && token.bytes().all(|byte| byte.is_ascii_hexdigit()), "{token}");
    assert_eq!(request(&mut python, &format!("acquire {KEY} 10 0")).await, "busy");
    assert_eq!(request(&mut python, &format!("locked {KEY}")).await, "True");
    assert_eq!(request(&mut python, "owned").await, "False");
    guard.release().await.unwrap();
    assert_eq!(request(&mut python, &format!("locked {KEY}")).await, "False");

    assert_eq!(request(&mut python, &format!("acquire {KEY} 10 0")).await, "got");
    assert_eq!(request(&mut python, "owned").await, "True");
    assert!(is_busy(lock.try_lock().await));
    let start = Instant::now();
    let max_wait = Duration::from_secs(2);
    assert!(is_busy(lock.try_lock_for(max_wait).await));
    assert!((max_wait..max_wait * 2).contains(&start.elapsed()), "{:?}", start.elapsed());
    let waiting = tokio::spawn(async move { lock.lock().await.unwrap() });
    sleep(Duration::from_millis(200)).await;
    assert!(!waiting.is_finished());
    assert_eq!(request(&mut python, "release").await, "released");
    soon(waiting).await.unwrap().release().await.unwrap();
}

#[tokio::test]
#[ignore = "needs redis-py"]
async fn lock_alternates_between_clients() {
    let mut record = record_interop();
    let server = server().await;
    let lock = lock(&server.endpoint()).await;
    let mut python = python(&server, 0).await;
    for _ in 0..handoff_rounds() {
        let guard = lock.try_lock().await.expect("Python has released the lock");
        assert_eq!(request(&mut python, &format!("acquire {KEY} 10 0")).await, "busy");
        guard.release().await.unwrap();
        assert_eq!(request(&mut python, &format!("acquire {KEY} 10 0")).await, "got");
        assert!(is_busy(lock.try_lock().await));
        assert_eq!(request(&mut python, "release").await, "released");
    }
    record.add_acquisitions(2 * handoff_rounds());
}

#[tokio::test]
#[ignore = "needs redis-py"]
async fn no_increment_is_lost_across_many_clients() {
    let mut record = record_interop();
    const TIMES: usize = 100;
    let server = server().await;
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("number");
    std::fs::write(&path, "0").unwrap();

    let mut pythons = Vec::new();
    for _ in 0..2 {
        let mut python = python(&server, 0).await;
        python.send(&format!("increment {KEY} {} {TIMES}", path.display())).await;
        pythons.push(python);
    }

    let mut tasks = JoinSet::new();
    for _ in 0..2 {
        // The two tasks of a client queue locally. The clients poll.
        let lock = lock(&server.endpoint()).await.poll_interval(Duration::from_millis(5));
        for _ in 0..2 {
            let lock = lock.clone();
            let path = path.clone();
            tasks.spawn(async move {
                for _ in 0..TIMES {
                    let guard = lock.lock().await.unwrap();
                    let number: usize = std::fs::read_to_string(&path).unwrap().parse().unwrap();
                    tokio::task::yield_now().await;
                    std::fs::write(&path, (number + 1).to_string()).unwrap();
                    guard.release().await.unwrap();
                }
            });
        }
    }
    soon(tasks.join_all()).await;

    for python in &mut pythons {
        assert_eq!(python.line().await.as_deref(), Some("incremented"));
    }
    assert_eq!(std::fs::read_to_string(&path).unwrap(), (6 * TIMES).to_string());
    record.add_acquisitions(6 * TIMES as u64);
}

#[tokio::test]
#[ignore = "needs redis-py"]
async fn a_waiter_keeps_waiting_when_python_extends_or_resets_the_ttl() {
    let server = server().await;
    let lock = lock(&server.endpoint()).await;
    let mut python = python(&server, 0).await;

    assert_eq!(request(&mut python, &format!("acquire {KEY} 0.4 0")).await, "got");
    assert_eq!(request(&mut python, "extend 0.6").await, "True");
    let extended = remaining_ms(&server).await;
    assert!((700..=1_000).contains(&extended), "{extended}");

    let start = Instant::now();
    let waiting = tokio::spawn({
        let lock = lock.clone();
        async move { lock.lock().await.unwrap() }
    });
    sleep(Duration::from_millis(500)).await;
    assert!(!waiting.is_finished(), "the extension outlasts the original TTL");

    assert_eq!(request(&mut python, "reacquire").await, "True");
    let guard = soon(waiting).await.unwrap();
    assert!(start.elapsed() > Duration::from_millis(850), "{:?}", start.elapsed());

    // Python sees that it no longer owns the key.
    assert_eq!(request(&mut python, "owned").await, "False");
    for command in ["extend 5", "reacquire", "release"] {
        assert_eq!(request(&mut python, command).await, "not owned", "{command}");
    }
    let left = remaining_ms(&server).await;
    assert!(guard.is_held() && left <= TTL.as_millis() as i64, "{left}");
    guard.release().await.unwrap();
}

#[tokio::test]
#[ignore = "needs redis-py"]
async fn renewals_keep_python_locked_out_beyond_the_ttl() {
    let ttl = Duration::from_millis(600);
    let server = server().await;
    let lock = lock(&server.endpoint()).await.ttl(ttl);
    let mut python = python(&server, 0).await;
    let guard = lock.lock().await.unwrap();
    assert_eq!(request(&mut python, &format!("acquire {KEY} 10 1.8")).await, "busy");
    assert!(guard.is_held());
    python.send(&format!("acquire {KEY} 10 5")).await;
    guard.release().await.unwrap();
    assert_eq!(python.line().await.as_deref(), Some("got"));
}

#[tokio::test]
#[ignore = "needs redis-py"]
async fn a_key_stolen_by_python_is_reported_lost_and_not_deleted() {
    let server = server().await;
    let lock = lock(&server.endpoint()).await;
    let mut python = python(&server, 0).await;

    for noticed in [true, false] {
        let guard = lock.lock().await.unwrap();
        server.command(&["DEL", KEY]).await;
        assert_eq!(request(&mut python, &format!("acquire {KEY} 30 0")).await, "got");

        if noticed {
            let start = Instant::now();
            assert_eq!(soon(guard.lost()).await, LossReason::EntryRemoved);
            assert!(start.elapsed() < TTL, "{:?}", start.elapsed());
            assert!(!guard.is_held());
            let work = guard.run_ignoring_stop(std::future::pending::<()>()).await.unwrap_err();
            assert_eq!(work.loss_reason(), Some(LossReason::EntryRemoved), "{work}");
        }

        let error = guard.release().await.unwrap_err();
        assert!(error.loss_reason().is_some(), "{error}");
        assert_eq!(error.loss_reason(), Some(LossReason::EntryRemoved));
        assert!(error.to_string().contains(KEY), "{error}");

        assert_eq!(request(&mut python, "owned").await, "True");
        assert_eq!(request(&mut python, "release").await, "released");
    }
}

#[tokio::test]
#[ignore = "needs redis-py"]
async fn databases_are_separate_and_unknown_database_is_refused() {
    let server = server().await;
    let mut python = python(&server, 3).await;
    let in_database = async |number| {
        SingleKeyClient::builder(RedisConfig::new(server.endpoint()).database(number)).connect().await
    };
    let first = in_database(0).await.unwrap();
    let third = in_database(3).await.unwrap();
    assert_eq!(request(&mut python, &format!("acquire {KEY} 10 0")).await, "got");
    assert!(is_busy(third.lock(KEY).try_lock().await));
    assert!(!is_busy(first.lock(KEY).try_lock().await));
    let error = in_database(4_000).await.map(drop).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidConfig, "{error:?}");
}

#[tokio::test]
#[ignore = "needs redis-py"]
async fn a_key_of_the_wrong_type_is_reported_as_corrupt() {
    let server = server().await;
    let lock = lock(&server.endpoint()).await;
    let mut python = python(&server, 0).await;
    server.command(&["LPUSH", KEY, "a stranger's"]).await;
    for error in [lock.lock().await.map(drop).unwrap_err(), lock.try_lock().await.map(drop).unwrap_err()] {
        assert_eq!((error.kind(), error.name()), (ErrorKind::Corrupt, Some(KEY)), "{error:?}");
        assert!(error.to_string().contains("list"), "{error}");
    }
    // redis-py treats the key as locked.
    assert_eq!(request(&mut python, &format!("acquire {KEY} 10 0")).await, "busy");
    // A release must not delete a list that has replaced the lock's key.
    server.command(&["DEL", KEY]).await;
    let guard = lock.lock().await.unwrap();
    server.command(&["DEL", KEY]).await;
    server.command(&["LPUSH", KEY, "a stranger's"]).await;
    assert!(guard.release().await.unwrap_err().loss_reason().is_some());
    assert_eq!(server.command(&["TYPE", KEY]).await.text(), "list");
}
