//! Foreign data under leasehold's keys, a full server, and data loss.

use std::time::Duration;

use leasehold_core::backend::{
    AttemptIds, BackendErrorKind, EnqueueStatus, QueueScope, UpdateEntry, WithdrawOutcome,
};
use leasehold_core::{Coordinator, LossReason};
use leasehold_fixtures::servers::RedisServer;
use leasehold_fixtures::{spawn_lock, until_queued};
use leasehold_redis::RedisConfig;
use leasehold_testkit::proxy::Proxy;

use crate::fixture::*;

/// Replaces a key with a list.
async fn replace_with_wrong_type(server: &RedisServer, key: &str) {
    server.command(&["DEL", key]).await;
    server.command(&["LPUSH", key, "a stranger's"]).await;
}

#[tokio::test]
async fn a_key_of_the_wrong_type_is_reported_on_connect() {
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
async fn a_key_of_the_wrong_type_fails_requests_without_partial_writes() {
    let server = server().await;
    for name in ["entries", "index", "seq"] {
        server.command(&["FLUSHALL"]).await;
        let (_session, queue, ids) = open_queue(&server.endpoint(), LONG_TTL).await;
        let existing = enqueue(&*queue, &ids).await;

        let key = key(name);
        replace_with_wrong_type(&server, &key).await;
        let attempt = ids.next();
        assert_fails(try_enqueue(&*queue, attempt).await, BackendErrorKind::Corrupt, &key);

        let index = key.replace(name, "index");
        if name != "index" {
            let members = server.command(&["ZRANGE", &index, "0", "-1"]).await.texts();
            assert!(!members.iter().any(|member| member.contains(&attempt.to_string())), "{members:?}");

            let withdrawn = queue.withdraw(existing, EnqueueStatus::Confirmed).await;
            assert_eq!(kind(withdrawn), BackendErrorKind::Corrupt);
            let members = server.command(&["ZRANGE", &index, "0", "-1"]).await.texts();
            assert!(members.iter().any(|member| member.contains(&existing.to_string())), "{members:?}");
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
async fn a_withdrawal_is_visible_after_a_counter_rollback() {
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
    let existing = enqueue(&*queue, &ids).await;
    let before = queue.entry(existing).await.unwrap().unwrap();

    server.command(&["CONFIG", "SET", "maxmemory", "1"]).await;
    let attempt = ids.next();
    assert_eq!(kind(try_enqueue(&*queue, attempt).await), BackendErrorKind::Unavailable);
    let change = UpdateEntry { attempt: existing, mode: before.mode, value: "x".into(), if_version: None };
    assert_eq!(kind(queue.update_entry(change).await), BackendErrorKind::Unavailable);
    assert_eq!(kind(session.write(&register("r"), write("v")).await), BackendErrorKind::Unavailable);

    assert_eq!(queue.entry(existing).await.unwrap(), Some(before));
    assert_eq!(contenders(&*queue).await, [existing]);
    assert_eq!(session.read(&register("r")).await.unwrap(), None);

    assert_eq!(withdraw(&*queue, existing).await, WithdrawOutcome::Removed);
    assert_eq!(kind(try_enqueue(&*queue, attempt).await), BackendErrorKind::Unavailable, "the fast path");
    assert_eq!(queue.withdraw(attempt, EnqueueStatus::Unknown).await.unwrap(), WithdrawOutcome::NotFound);

    server.command(&["CONFIG", "SET", "maxmemory", "0"]).await;
    assert_eq!(kind(try_enqueue(&*queue, attempt).await), BackendErrorKind::Withdrawn);
    try_enqueue(&*queue, ids.next()).await.unwrap();
}

/// Tokens and versions follow the server's clock, so a lost counter does not restart at zero.
#[tokio::test]
async fn flushall_ends_sessions_but_tokens_keep_increasing() {
    let server = server().await;
    let coordinator = new_coordinator(&server.endpoint(), Duration::from_secs(2)).await;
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

/// The guide warns about both effects.
#[tokio::test]
async fn flushdb_allows_two_holders_and_reruns_a_completed_job() {
    let server = server().await;
    let job = async |coordinator: &Coordinator, result: &'static str| {
        let done = coordinator.once("job").run(async |_| Ok::<_, ()>(result)).await;
        done.unwrap().unwrap().result().clone()
    };
    let link = Proxy::start(&server.endpoint()).await;
    let old = new_coordinator(&link.endpoint(), LONG_TTL).await;
    assert_eq!(job(&old, "first").await, "first");
    assert_eq!(job(&old, "skipped").await, "first");
    let old_guard = old.mutex("b").lock().await.unwrap();
    // Delays the old holder's next request, which reveals the loss.
    link.black_hole();

    server.command(&["FLUSHDB"]).await;
    let new = new_coordinator(&server.endpoint(), LONG_TTL).await;
    let new_guard = new.mutex("b").try_lock().await.expect("the lock is free at once");
    assert!(old_guard.is_held() && new_guard.fencing_token() > old_guard.fencing_token());
    assert_eq!(job(&new, "second").await, "second");
    link.heal();
    assert!(old_guard.release().await.unwrap_err().loss_reason().is_some());
}

#[tokio::test]
async fn manual_register_deletion_is_detected_and_versions_keep_increasing() {
    let server = server().await;
    let session = open(&server.endpoint(), Duration::from_secs(2)).await;
    let version = written(session.write(&register("r"), write("v")).await);
    let path = register("r");
    let (changed, ()) = tokio::join!(soon(session.register_changed(&path, version)), async {
        tokio::time::sleep(Duration::from_millis(100)).await;
        let key = server.keys("*:register:registers/*").await.remove(0);
        server.command(&["DEL", &key]).await;
        // Redis publishes nothing. A coordinator reloads three times per TTL.
        session.reload_register(&path).await;
    });
    changed.unwrap();
    assert_eq!(session.read(&register("r")).await.unwrap(), None);
    assert!(written(session.write(&register("r"), write("v")).await) > version);
}

/// Lua's numbers are exact only below 2⁵³. A larger counter would repeat tokens.
#[tokio::test]
async fn a_counter_that_cannot_increase_is_reported_as_corrupt() {
    let server = server().await;
    let (session, queue, ids) = open_queue(&server.endpoint(), LONG_TTL).await;
    let first = enqueue(&*queue, &ids).await;
    let empty = session.queue(&lock("b"));
    let key = key("seq");
    for number in ["9007199254740992", "9223372036854775807", "18446744073709551615", "inf", "nan", ""] {
        server.command(&["SET", &key, number]).await;
        for queue in [&queue, &empty] {
            assert_fails(try_enqueue(&**queue, ids.next()).await, BackendErrorKind::Corrupt, &key);
        }
        assert_fails(session.write(&register("r"), write("v")).await, BackendErrorKind::Corrupt, &key);
    }
    server.command(&["SET", &key, "-1"]).await;
    let second = enqueue(&*queue, &ids).await;
    assert_eq!(contenders(&*queue).await, [first, second]);
}

#[tokio::test]
async fn a_forged_maximum_revision_does_not_freeze_the_queue() {
    let server = server().await;
    let (_session, queue, ids) = open_queue(&server.endpoint(), LONG_TTL).await;
    let first = enqueue(&*queue, &ids).await;
    let forged = ids.next();
    let most = u64::MAX;
    let changed = queue.wait(QueueScope::Whole, entry_target(first));
    let forging = async {
        assert_eq!(contenders(&*queue).await, [first]);
        let message = format!("+ {most} {forged} {most} x\n- {most} {forged}");
        server.command(&["PUBLISH", &key("queue:locks/a"), &message]).await;
        withdraw(&*open(&server.endpoint(), LONG_TTL).await.queue(&lock("a")), first).await;
    };
    soon(async { tokio::join!(changed, forging) }).await.0.unwrap();
    assert_eq!(contenders(&*queue).await, []);
}

/// A conditional write could never match such a version, so an update would retry forever.
#[tokio::test]
async fn an_edited_register_version_is_reported_as_corrupt() {
    let server = server().await;
    let session = open(&server.endpoint(), LONG_TTL).await;
    let key = key("register:registers/r");
    for version in ["5", "-1", "", "18446744073709551616"] {
        server.command(&["HSET", &key, "version", version, "value", "v"]).await;
        assert_fails(session.read(&register("r")).await, BackendErrorKind::Corrupt, &key);
    }
}

#[tokio::test]
async fn handoff_works_after_expiry_times_are_edited() {
    let server = server().await;
    let holder = new_coordinator(&server.endpoint(), LONG_TTL).await;
    let coordinator = new_coordinator(&server.endpoint(), LONG_TTL).await;
    let id = holder.status().borrow().session.clone().unwrap();
    for time in ["inf", "-inf", "18446744073709551615", "9223372036854775807", "0"] {
        let guard = holder.mutex("a").lock().await.unwrap();
        server.command(&["ZADD", &key("sessions"), time, &id]).await;
        server.command(&["PEXPIREAT", &key(&format!("session:{id}")), "9223372036854775807"]).await;
        let waiting = spawn_lock(coordinator.mutex("a"));
        until_queued(&holder, "a", 2).await;
        guard.release().await.unwrap();
        soon(waiting).await.unwrap().unwrap().release().await.unwrap();
    }
}

/// Contenders read only the index, so the lock is free although the entry's hash field remains.
#[tokio::test]
async fn a_holder_is_notified_if_its_entry_is_removed_from_the_index() {
    let server = server().await;
    let coordinator = new_coordinator(&server.endpoint(), TTL).await;
    let index = key("index");
    for deletion in [&["DEL", &index][..], &["ZREMRANGEBYLEX", &index, "[locks/", "(locks0"]] {
        let guard = coordinator.mutex("a").lock().await.unwrap();
        server.command(deletion).await;
        let written = coordinator.register("r").write_held(&guard, "v").await;
        assert_eq!(written.unwrap_err().loss_reason(), Some(LossReason::EntryRemoved));
        assert_eq!(soon(guard.lost()).await, LossReason::EntryRemoved);
    }
}
