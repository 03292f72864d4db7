//! Dead and paused processes, and their clocks.

use std::fs;
use std::time::Duration;

use futures_util::future::join_all;
use leasehold::{ErrorKind, FencingToken};
use leasehold_core::admin::Recipe;
use leasehold_fixtures::servers::{ClockOffset, WallClock};
use leasehold_fixtures::{spawn_lock, until, until_queued};
use leasehold_testkit::{TEST_TIMEOUT, is_busy, soon};
use tokio::time::timeout;

use crate::support::{LONG_TTL, Place, start_worker};

const DAY: Duration = Duration::from_secs(24 * 3600);

/// Several checks of a waiter.
const A_WHILE: Duration = Duration::from_millis(500);

#[tokio::test]
async fn the_lock_of_a_dead_process_is_free_before_the_ttl() {
    let place = Place::new();
    let (mut holder, token) = place.holder(LONG_TTL).await;
    let node = place.connect().await;
    let mutex = node.mutex("a");
    let mut dead_waiter = start_worker(&place.url(LONG_TTL), &[]);
    dead_waiter.send("lock").await;
    until_queued(&node, "a", 2).await;
    let waiting = spawn_lock(mutex.clone());
    until_queued(&node, "a", 3).await;
    dead_waiter.kill().await;
    holder.kill().await;
    assert!(soon(waiting).await.unwrap().unwrap().fencing_token() > token);
}

#[tokio::test]
async fn a_try_and_a_listing_see_the_death_at_once() {
    let place = Place::new();
    let node = place.connect().await;
    let mutex = node.mutex("a");
    place.holder(LONG_TTL).await.0.kill().await;
    assert!(node.admin().contenders(Recipe::Mutex, "a").await.unwrap().is_empty());
    place.holder(LONG_TTL).await.0.kill().await;
    assert!(!is_busy(mutex.try_lock().await));
}

#[tokio::test]
async fn a_paused_process_loses_its_lock_only_after_the_ttl() {
    let place = Place::new();
    let mutex = place.connect().await.mutex("a");
    let (mut holder, token) = place.holder("6s").await;
    place.pause(&holder);
    assert!(is_busy(mutex.try_lock_for(A_WHILE).await), "a pause is no death");
    assert!(soon(mutex.lock()).await.unwrap().fencing_token() > token);
    holder.resume();
    holder.request("lost", "lost").await;
}

/// A cleaner of temporary files may remove the directory, and a restore may put a copy there.
#[tokio::test]
async fn a_missing_or_copied_lock_file_proves_no_death() {
    let place = Place::new();
    let (mut holder, _) = place.holder(LONG_TTL).await;
    let mutex = place.connect().await.mutex("a");
    let files: Vec<_> =
        fs::read_dir(place.path("locks.db-sessions")).unwrap().map(|f| f.unwrap().path()).collect();
    fs::remove_dir_all(place.path("locks.db-sessions")).unwrap();
    assert!(is_busy(mutex.try_lock_for(A_WHILE).await));
    fs::create_dir(place.path("locks.db-sessions")).unwrap();
    files.iter().for_each(|file| fs::write(file, "").unwrap());
    let mut waiting = spawn_lock(mutex.clone());
    assert!(timeout(A_WHILE, &mut waiting).await.is_err());
    holder.request("release", "released").await;
    drop(soon(waiting).await.unwrap().expect("the waiter needs no pipe"));
}

/// After a reboot the clock restarts at zero, and the lock files may be lost.
#[tokio::test]
async fn a_reboot_ends_all_sessions_and_keeps_tokens_and_registers() {
    let place = Place::new();
    let (mut holder, token) = place.holder(LONG_TTL).await;
    holder.request("write", "written").await;
    holder.kill().await;
    let admin = place.admin();
    admin.execute("UPDATE sessions SET expires_at = expires_at + ?", [DAY.as_millis() as i64]).unwrap();
    drop(admin);
    fs::remove_dir_all(place.path("locks.db-sessions")).unwrap();
    let coordinator = place.connect().await;
    assert!(coordinator.mutex("a").try_lock().await.expect("free").fencing_token() > token);
    assert_eq!(coordinator.register("r").read().await.unwrap().unwrap().value, "value");
}

#[tokio::test]
#[ignore = "needs root"]
async fn clocks_of_other_processes_have_no_effect() {
    let place = Place::new();
    let clock = WallClock::start();
    let variables = clock.env().map(|(name, value)| format!("{}={}", name.display(), value.display()));
    let with_wall_clock = ["env", &variables[0], &variables[1]];
    let in_time_namespace = ["unshare", "--time", "--boottime=86400", "--fork", "--kill-child"];
    let node = place.connect().await;
    let mutex = node.mutex("a");

    for (wrapper, offset) in [
        (&with_wall_clock[..], ClockOffset::Forward(DAY)),
        (&with_wall_clock, ClockOffset::Back(DAY)),
        (&in_time_namespace, ClockOffset::Zero),
    ] {
        let guard = mutex.lock().await.unwrap();
        clock.set(offset);
        let mut waiter = start_worker(&place.url(LONG_TTL), wrapper);
        waiter.send("lock").await;
        until_queued(&node, "a", 2).await;
        assert!(timeout(A_WHILE, waiter.expect("held")).await.is_err(), "{wrapper:?}");

        let before = guard.fencing_token();
        guard.release().await.unwrap();
        assert!(waiter.expect("held").await.parse::<FencingToken>().unwrap() > before);

        clock.set(ClockOffset::Forward(DAY * 2));
        assert!(is_busy(mutex.try_lock_for(A_WHILE).await), "{wrapper:?}");
        waiter.request("release", "released").await;
    }
}

#[tokio::test]
async fn an_open_transaction_blocks_the_sessions_until_it_ends() {
    let place = Place::new();
    let url = place.url(LONG_TTL) + "&request_timeout=2s";
    let mutex = leasehold::connect(&url).await.unwrap().mutex("a");
    let admin = place.admin();
    admin.execute_batch("BEGIN IMMEDIATE").unwrap();
    let waiting = spawn_lock(mutex);
    let error = leasehold::connect(&url).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    assert!(error.to_string().contains("stopped process") && !waiting.is_finished(), "{error}");
    drop(admin);
    drop(soon(waiting).await.unwrap().unwrap());
}

#[tokio::test]
async fn many_processes_create_the_file_at_once_and_leave_no_files() {
    let place = Place::new();
    let url = place.url(LONG_TTL) + "&connect_timeout=1min";
    let mut workers: Vec<_> = (0..24).map(|_| start_worker(&url, &[])).collect();
    join_all(workers.iter_mut().map(async |worker| {
        worker.request("lock", "held").await;
        worker.kill().await;
    }))
    .await;
    place.connect().await.shutdown(TEST_TIMEOUT).await.unwrap();
    assert_eq!(place.contents().len(), 2, "the database and the directory");
    assert_eq!(fs::read_dir(place.path("locks.db-sessions")).unwrap().count(), 1, "the record of the log");
}

#[tokio::test]
async fn a_release_marks_only_its_own_session_and_the_next_waiter() {
    let place = Place::new();
    let node = place.connect().await;
    let mutex = node.mutex("a");
    let guard = mutex.lock().await.unwrap();
    let mut waiters = Vec::new();
    for queued in 2..=6 {
        waiters.push(spawn_lock(place.connect().await.mutex("a")));
        until_queued(&node, "a", queued).await;
    }
    let admin = place.admin();
    let number = |sql: &str| admin.query_row(sql, [], |row| row.get::<_, i64>(0)).unwrap();
    until(async || number("SELECT count(DISTINCT session) FROM watches") >= 5).await;
    let before = number("SELECT revision FROM sequence");
    guard.release().await.unwrap();
    let _next = soon(waiters.remove(0)).await.unwrap().unwrap();
    assert!(number(&format!("SELECT count(DISTINCT session) FROM watches WHERE changed_at > {before}")) <= 2);
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_process_with_an_unknown_clock_is_refused() {
    let place = Place::new();
    let hide_proc = ["unshare", "--mount", "sh", "-c", "mount -t tmpfs none /proc && exec \"$@\"", "sh"];
    assert!(start_worker(&place.url(LONG_TTL), &hide_proc).expect("failed").await.contains("mount /proc"));
}
