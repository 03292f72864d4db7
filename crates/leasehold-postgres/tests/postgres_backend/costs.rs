//! The work that locks cause on the server: notifications, commits, pages and bytes.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use leasehold_core::backend::{AttemptIds, BatchRead, KeyKind, LockBackend, Recency, Session};
use leasehold_fixtures::contract::{
    enqueue, filled_register, held_locks, lock, register, session_options, unanswered, written_registers,
};
use leasehold_fixtures::{spawn_lock, until_queued};
use leasehold_postgres::PostgresBackend;
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::{TEST_TIMEOUT, soon};

use crate::fixture::{Admin, CONNECTIONS, LONG_TTL, config, cycle, new_coordinator, server_with};

/// Counts accesses to the server's notification queue. Each commit with a `NOTIFY` adds at least
/// one, even if nobody is listening.
const NOTIFY_ACCESSES: &str =
    "SELECT blks_zeroed + blks_hit + blks_read FROM pg_stat_slru WHERE lower(name) = 'notify'";

/// Returns the next transaction ID. Only transactions that write get an ID.
const NEXT_TRANSACTION: &str = "SELECT pg_snapshot_xmax(pg_current_snapshot())";

const PAGES: &str =
    "SELECT sum(heap_blks_hit + heap_blks_read + idx_blks_hit + idx_blks_read) FROM pg_statio_user_tables";

const BURST: usize = 1000;

#[tokio::test]
async fn no_notification_is_sent_without_a_waiter_or_a_watcher() {
    let server = server_with(&[]).await;
    let admin = Admin::of(&server).await;
    let coordinator = new_coordinator(server.endpoint(), LONG_TTL).await;
    cycle(&coordinator.mutex("job"), 20).await;
    coordinator.mutex("job").try_lock().await.unwrap().release().await.unwrap();
    coordinator.election("leader").value("value").campaign().await.unwrap().release().await.unwrap();
    coordinator.counter("count").add(1).await.unwrap();
    coordinator.barrier("gate").set().await.unwrap();
    coordinator.barrier("gate").lift().await.unwrap();
    admin.disconnect([coordinator]).await;
    assert_eq!(admin.number(NOTIFY_ACCESSES).await, 0);
}

#[tokio::test]
async fn notifications_stop_once_waiters_and_watchers_are_gone() {
    const CYCLES: usize = 300;
    let server = server_with(&[]).await;
    let admin = Admin::of(&server).await;
    let coordinator = new_coordinator(server.endpoint(), LONG_TTL).await;
    let rival = new_coordinator(server.endpoint(), LONG_TTL).await;
    let guard = coordinator.mutex("job").lock().await.unwrap();
    let waiter = spawn_lock(rival.mutex("job"));
    until_queued(&coordinator, "job", 2).await;
    guard.release().await.unwrap();
    soon(waiter).await.unwrap().unwrap().release().await.unwrap();
    let mut leaders = rival.election("leader").watch().unwrap();
    assert!(soon(leaders.next()).await.unwrap().is_none());
    let leadership = coordinator.election("leader").value("value").campaign().await.unwrap();
    assert!(soon(leaders.next()).await.unwrap().is_some());
    drop(leaders);
    leadership.release().await.unwrap();
    admin.until_count("leasehold.watchers", 0).await;

    for _ in 0..CYCLES {
        cycle(&coordinator.mutex("job"), 1).await;
        coordinator.election("leader").value("value").campaign().await.unwrap().release().await.unwrap();
    }
    admin.disconnect([coordinator, rival]).await;
    let accesses = admin.number(NOTIFY_ACCESSES).await;
    assert!((1..CYCLES as u64 / 3).contains(&accesses), "{accesses} accesses");
}

#[tokio::test]
#[ignore = "needs an idle machine"]
async fn a_burst_of_locks_needs_few_commits_and_two_connections() {
    let server = server_with(&[]).await;
    let admin = Admin::of(&server).await;
    let proxy = Proxy::start(&server.endpoint()).await;
    let coordinator = new_coordinator(proxy.endpoint(), LONG_TTL).await;
    let mutexes: Vec<_> = (0..BURST).map(|index| coordinator.mutex(index.to_string())).collect();
    // The calls arrive faster than the replies, on any machine.
    proxy.delay(Duration::from_millis(50));
    let before = admin.number(NEXT_TRANSACTION).await;
    let guards = soon(join_all(mutexes.iter().map(async |mutex| mutex.lock().await.unwrap()))).await;
    soon(try_join_all(guards.into_iter().map(|guard| guard.release()))).await.unwrap();
    let commits = admin.number(NEXT_TRANSACTION).await - before;
    assert!(commits < BURST as u64 / 5, "{commits} commits");
    assert_eq!(admin.count(CONNECTIONS).await, 2);
}

#[tokio::test]
#[ignore = "needs an idle machine"]
async fn a_burst_of_locks_that_time_out_needs_few_commits() {
    let server = server_with(&[]).await;
    let admin = Admin::of(&server).await;
    let proxy = Proxy::start(&server.endpoint()).await;
    let coordinator = new_coordinator(proxy.endpoint(), LONG_TTL).await;
    proxy.delay(Duration::from_millis(50));

    let before = admin.number(NEXT_TRANSACTION).await;
    let give_up = async |index: usize| {
        let mutex = coordinator.mutex(index.to_string());
        assert!(tokio::time::timeout(Duration::from_millis(500), mutex.lock()).await.is_err());
    };

    proxy.hold_requests();
    join_all((0..BURST).map(give_up)).await;
    proxy.heal();

    soon(cycle(&coordinator.mutex("last"), 1)).await;
    admin.until_count("leasehold.entries", 0).await;
    admin.disconnect([coordinator]).await;

    let commits = admin.number(NEXT_TRANSACTION).await - before;
    assert!(commits < BURST as u64 / 5, "{commits} commits");
}

/// The server keeps every deleted entry for the old snapshot.
#[tokio::test]
#[ignore = "too slow for the regular CI checks"]
async fn the_cost_of_a_lock_stays_flat_under_an_old_snapshot() {
    const CYCLES: usize = 1000;
    let server = server_with(&[]).await;
    let admin = Admin::of(&server).await;
    let application = Admin::of(&server).await;
    admin.disconnect([new_coordinator(server.endpoint(), LONG_TTL).await]).await;
    application.run("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1").await;
    let mut pages = Vec::new();
    for _ in 0..4 {
        let before = admin.number(PAGES).await;
        let coordinator = new_coordinator(server.endpoint(), LONG_TTL).await;
        cycle(&coordinator.mutex("job"), CYCLES).await;
        admin.disconnect([coordinator]).await;
        pages.push((admin.number(PAGES).await - before) / CYCLES as u64);
    }
    assert!(pages[3] <= pages[0] * 3 / 2, "pages per cycle: {pages:?}");
}

/// For an empty table, the planner would prefer a sequential scan, and keep this plan.
#[tokio::test]
#[ignore = "too slow for the regular CI checks"]
async fn analyzing_empty_tables_does_not_cause_full_scans() {
    let server = server_with(&["autovacuum=off"]).await;
    let admin = Admin::of(&server).await;
    let coordinator = new_coordinator(server.endpoint(), LONG_TTL).await;
    admin.run("VACUUM ANALYZE").await;
    cycle(&coordinator.mutex("job"), 20).await;
    let mut guards = Vec::new();
    for index in 0..BURST {
        guards.push(coordinator.mutex(index.to_string()).lock().await.unwrap());
    }
    for guard in guards {
        guard.release().await.unwrap();
    }
    admin.disconnect([coordinator]).await;
    let read = "SELECT seq_tup_read + idx_tup_fetch FROM pg_stat_user_tables WHERE relname = 'entries'";
    let rows = admin.number(read).await / BURST as u64;
    assert!(rows < 20, "{rows} rows per lock");
}

/// Opens a session and a read-only connection.
async fn session_and_reader(endpoint: String) -> [Arc<dyn Session>; 2] {
    let backend = PostgresBackend::new(config(&[endpoint])).unwrap();
    let options = || session_options(LONG_TTL, TEST_TIMEOUT);
    [backend.open_session(options()).await.unwrap(), backend.open_read_only(options()).await.unwrap()]
}

#[tokio::test]
async fn a_batch_answers_every_read_through_an_index() {
    let server = server_with(&["autovacuum=off"]).await;
    let admin = Admin::of(&server).await;
    let [session, reader] = session_and_reader(server.endpoint()).await;
    admin.run("VACUUM ANALYZE").await;
    let mut reads = held_locks(&*session, 60).await;
    reads.extend(written_registers(&*session, KeyKind::Register, 60).await);
    let attempt = enqueue(&*session.queue(&lock("a")), &AttemptIds::new().unwrap()).await;
    reads.push(BatchRead::Entry(lock("a"), attempt));

    assert_eq!(unanswered(&*session, &reads).await, [0_usize; 0]);
    assert_eq!(unanswered(&*reader, &reads).await, [0_usize; 0]);

    session.close().await;
    drop([session, reader]);
    admin.until_count(CONNECTIONS, 0).await;
    for table in ["entries", "registers"] {
        let read =
            format!("SELECT seq_tup_read + idx_tup_fetch FROM pg_stat_user_tables WHERE relname = '{table}'");
        let rows = admin.number(&read).await;
        assert!(rows < 60 * 30, "{rows} rows of {table}");
    }
}

#[tokio::test]
async fn a_batch_hides_expired_sessions_and_leaves_out_long_or_damaged_queues() {
    let server = server_with(&[]).await;
    let admin = Admin::of(&server).await;
    let [session, reader] = session_and_reader(server.endpoint()).await;
    let [expired, _] = session_and_reader(server.endpoint()).await;
    let reads = held_locks(&*expired, 6).await;
    held_locks(&*session, 4).await;
    let ids = AttemptIds::new().unwrap();
    for _ in 0..64 {
        enqueue(&*session.queue(&lock("0001")), &ids).await;
    }

    admin.run("UPDATE leasehold.entries SET mode = 'unknown' WHERE queue LIKE '%/0002'").await;
    admin
        .run(&format!("UPDATE leasehold.sessions SET expires_at = NULL WHERE id = '{}'", expired.id()))
        .await;

    assert_eq!(unanswered(&*reader, &reads).await, [1, 2]);
    assert_eq!(unanswered(&*session, &reads).await, [1, 2]);
}

#[tokio::test]
async fn the_reply_to_a_batch_has_a_bounded_size() {
    let server = server_with(&[]).await;
    let [session, _] = session_and_reader(server.endpoint()).await;
    filled_register(&*session, &register("r"), 1 << 20).await;

    let answers = session.read_batch(&vec![BatchRead::Register(register("r")); 128], Recency::Current).await;

    assert_eq!(answers.unwrap().iter().flatten().count(), 4);
}

#[tokio::test]
async fn checking_a_register_does_not_download_it_but_notices_a_reused_version() {
    let server = server_with(&[]).await;
    let admin = Admin::of(&server).await;
    let proxy = Proxy::start(&server.endpoint()).await;
    let [writer, _] = session_and_reader(server.endpoint()).await;

    for session in session_and_reader(proxy.endpoint()).await {
        let seen = filled_register(&*writer, &register("r"), 100_000).await;

        let before = proxy.counts().reply_bytes;
        assert!(session.register_matches(&register("r"), &seen).await.unwrap());
        let bytes = proxy.counts().reply_bytes - before;
        assert!(bytes < 2_000, "{bytes} bytes");

        admin
            .run("UPDATE leasehold.registers SET value = set_byte(value, 100, 0) WHERE path LIKE '%/r'")
            .await;
        assert!(!session.register_matches(&register("r"), &seen).await.unwrap());
    }
}
