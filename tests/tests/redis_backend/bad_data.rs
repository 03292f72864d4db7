//! Foreign data under leasehold's keys, a full server, and data loss.

use std::time::Duration;

use leasehold_core::{AttemptIds, BackendErrorKind, EnqueueStatus, LossReason, UpdateEntry, WithdrawOutcome};
use leasehold_redis::RedisConfig;
use leasehold_testkit::servers::RedisServer;

use crate::fixture::*;

/// Replaces a key with a list.
async fn replace_with_wrong_type(server: &RedisServer, key: &str) {
    server.command(&["DEL", key]).await;
    server.command(&["LPUSH", key, "a stranger's"]).await;
}

#[tokio::test]
async fn a_key_of_another_type_is_named_when_the_session_is_opened() {
    let server = server().await;
    for name in ["seq", "index", "entries", "sessions"] {
        let key = key(name);
        replace_with_wrong_type(&server, &key).await;
        assert_fails(try_open(RedisConfig::new(server.endpoint())).await, BackendErrorKind::Corrupt, &key);
        server.command(&["DEL", &key]).await;
        assert_eq!(server.keys("*").await, [""; 0], "the failed session left keys");
    }
}

#[tokio::test]
async fn a_key_of_another_type_is_named_later_too_and_nothing_is_half_done() {
    let server = server().await;
    for name in ["entries", "index", "seq"] {
        server.command(&["FLUSHALL"]).await;
        let (_session, queue, ids) = open_queue(&server.endpoint(), LONG_TTL).await;
        let there = enqueue(&*queue, &ids).await;
        let key = key(name);
        replace_with_wrong_type(&server, &key).await;
        let attempt = ids.next();
        assert_fails(try_enqueue(&*queue, attempt).await, BackendErrorKind::Corrupt, &key);
        let index = key.replace(name, "index");
        if name != "index" {
            let members = server.command(&["ZRANGE", &index, "0", "-1"]).await.texts();
            assert!(!members.iter().any(|member| member.contains(&attempt.to_string())), "{members:?}");
            let withdrawn = queue.withdraw(there, EnqueueStatus::Confirmed).await;
            assert_eq!(kind(withdrawn), BackendErrorKind::Corrupt);
            let members = server.command(&["ZRANGE", &index, "0", "-1"]).await.texts();
            assert!(members.iter().any(|member| member.contains(&there.to_string())), "{members:?}");
        }
    }
}

#[tokio::test]
async fn non_numeric_counter_is_reported_as_corrupt() {
    let server = server().await;
    let (_session, queue, ids) = open_queue(&server.endpoint(), LONG_TTL).await;
    enqueue(&*queue, &ids).await;
    let key = key("seq");
    server.command(&["SET", &key, "many"]).await;
    assert_fails(try_enqueue(&*queue, ids.next()).await, BackendErrorKind::Corrupt, &key);
}

#[tokio::test]
async fn a_withdrawal_is_visible_after_a_rollback_of_the_counter() {
    let server = server().await;
    let (_session, queue, ids) = open_queue(&server.endpoint(), LONG_TTL).await;
    let attempt = enqueue(&*queue, &ids).await;
    assert_eq!(contenders(&*queue).await, [attempt]);
    server.command(&["SET", &key("seq"), "1"]).await;
    withdraw(&*queue, attempt).await;
    assert_eq!(contenders(&*queue).await, []);
}

#[tokio::test]
async fn foreign_register_data_is_reported_as_corrupt() {
    let server = server().await;
    let session = open(&server.endpoint(), LONG_TTL).await;
    session.write(&register("r"), write("v")).await.unwrap();
    let key = server.keys("*:register:registers/*").await.remove(0);
    assert!(key.ends_with(":register:registers/r"), "{key}");
    server.command(&["HDEL", &key, "version"]).await;
    assert_eq!(kind(session.read(&register("r")).await), BackendErrorKind::Corrupt);
    replace_with_wrong_type(&server, &key).await;
    assert_fails(session.read(&register("r")).await, BackendErrorKind::Corrupt, &key);
    assert_fails(session.write(&register("r"), write("w")).await, BackendErrorKind::Corrupt, &key);
    assert_fails(soon(session.register_changed(&register("r"), 1)).await, BackendErrorKind::Corrupt, &key);
}

#[tokio::test]
async fn full_server_refuses_new_data_and_allows_withdrawals() {
    let server = server().await;
    let (session, queue, ids) = open_queue(&server.endpoint(), LONG_TTL).await;
    let there = enqueue(&*queue, &ids).await;
    let before = queue.entry(there).await.unwrap().unwrap();
    server.command(&["CONFIG", "SET", "maxmemory", "1"]).await;
    let attempt = ids.next();
    assert_eq!(kind(try_enqueue(&*queue, attempt).await), BackendErrorKind::TooLarge);
    let change = UpdateEntry { attempt: there, mode: before.mode, value: "x".into(), if_version: None };
    assert_eq!(kind(queue.update_entry(change).await), BackendErrorKind::TooLarge);
    assert_eq!(kind(session.write(&register("r"), write("v")).await), BackendErrorKind::TooLarge);
    assert_eq!(queue.entry(there).await.unwrap(), Some(before));
    assert_eq!(contenders(&*queue).await, [there]);
    assert_eq!(session.read(&register("r")).await.unwrap(), None);
    assert_eq!(withdraw(&*queue, there).await, WithdrawOutcome::Removed);
    assert_eq!(kind(try_enqueue(&*queue, attempt).await), BackendErrorKind::TooLarge, "the fast path");
    assert_eq!(queue.withdraw(attempt, EnqueueStatus::Unknown).await.unwrap(), WithdrawOutcome::NotFound);
    server.command(&["CONFIG", "SET", "maxmemory", "0"]).await;
    assert_eq!(kind(try_enqueue(&*queue, attempt).await), BackendErrorKind::Withdrawn);
    try_enqueue(&*queue, ids.next()).await.unwrap();
}

/// Tokens and versions follow the server's clock, so a lost counter does not restart at zero.
#[tokio::test]
async fn a_server_that_forgets_everything_ends_the_sessions_and_tokens_still_rise() {
    let server = server().await;
    let coordinator = coordinator(&server.endpoint(), Duration::from_secs(2)).await;
    let guard = coordinator.mutex("a").lock().await.unwrap();
    let before = guard.fencing_token();
    let ids = AttemptIds::new().unwrap();
    let outsider = open(&server.endpoint(), TTL).await;
    let version = written(outsider.write(&register("r"), write("v")).await);
    server.command(&["FLUSHALL"]).await;
    let error = try_enqueue(&*outsider.queue(&lock("b")), ids.next()).await.unwrap_err();
    assert_eq!(error.kind(), BackendErrorKind::SessionLost, "{error:?}");
    assert_eq!(soon(guard.lost()).await, LossReason::SessionEnded);
    let again = soon(coordinator.mutex("a").lock()).await.unwrap();
    assert!(again.fencing_token() > before);
    let later = open(&server.endpoint(), TTL).await;
    assert!(written(later.write(&register("r"), write("v")).await) > version);
}

#[tokio::test]
async fn a_register_that_was_deleted_by_hand_is_missed_and_its_versions_go_on() {
    let server = server().await;
    let session = open(&server.endpoint(), Duration::from_secs(2)).await;
    let version = written(session.write(&register("r"), write("v")).await);
    let path = register("r");
    let (changed, ()) = tokio::join!(soon(session.register_changed(&path, version)), async {
        tokio::time::sleep(Duration::from_millis(100)).await;
        let key = server.keys("*:register:registers/*").await.remove(0);
        server.command(&["DEL", &key]).await;
    });
    changed.unwrap();
    assert_eq!(session.read(&register("r")).await.unwrap(), None);
    assert!(written(session.write(&register("r"), write("v")).await) > version);
}
