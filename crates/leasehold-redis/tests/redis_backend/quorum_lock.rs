//! The quorum lock over three or five independent Redis servers (behaviour 30).
//!
//! - Killed minority: the lock works, and restarted members are re-acquired.
//! - Hung or slow members: each costs at most the member timeout.
//! - No majority: a failed acquisition releases all members, hung members once they resume.
//! - Majority cut off or killed: the holder is notified before the next grant.
//! - Rolling restart or flush: the holder keeps the lock.
//! - Data loss within a bare majority: two holders are possible, as documented.
//! - Contention during failures: holds never overlap, and no contender starves.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::join_all;
use leasehold::composite::{CompositeHeld, QuorumLock};
use leasehold::{Coordinator, ErrorKind, LossReason, OptionalExt};
use leasehold_fixtures::servers::{RedisServer, ServerOptions};
use leasehold_fixtures::until;
use leasehold_testkit::conformance::record_behaviours;
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::{is_busy, soon};
use tokio::time::{Instant, sleep, timeout};

const TTL: Duration = Duration::from_secs(9);
/// The extra delay allowed for a busy machine.
const SLACK: Duration = Duration::from_secs(3);
/// The library's default.
const MEMBER_TIMEOUT: Duration = Duration::from_millis(500);

async fn servers(count: usize) -> Vec<RedisServer> {
    join_all((0..count).map(|_| RedisServer::start(ServerOptions::default()))).await
}

async fn proxies(servers: &[RedisServer]) -> Vec<Proxy> {
    join_all(servers.iter().map(async |server| Proxy::start(&server.endpoint()).await)).await
}

async fn contender_at(endpoints: impl Iterator<Item = String>) -> QuorumLock {
    let coordinators = endpoints.map(|endpoint| async move {
        leasehold::connect(&format!("redis://{endpoint}?ttl=9s&request_timeout=1s")).await.unwrap()
    });
    let coordinators: Vec<Coordinator> = join_all(coordinators).await;
    QuorumLock::new((1..).map(|at: usize| at.to_string()).zip(coordinators), "x").unwrap()
}

async fn contender(servers: &[RedisServer]) -> QuorumLock {
    contender_at(servers.iter().map(RedisServer::endpoint)).await
}

fn held(held: &CompositeHeld) -> Vec<bool> {
    held.members().iter().map(|member| member.is_held()).collect()
}

async fn until_held(guard: &CompositeHeld, members: &[bool]) {
    let reached = timeout(Duration::from_secs(30), until(async || held(guard) == members)).await;
    assert!(reached.is_ok(), "found {:?}, expected {members:?}", guard.members());
}

/// Returns the number of the lock's entries on a server.
async fn entries(server: &RedisServer) -> usize {
    let mut count = 0;
    for key in server.keys("*:index").await {
        let members = server.command(&["ZRANGE", &key, "0", "-1"]).await.texts();
        count += members.iter().filter(|member| member.starts_with("locks/x/")).count();
    }
    count
}

async fn assert_no_leftovers(servers: impl IntoIterator<Item = &RedisServer>) {
    for server in servers {
        until(async || entries(server).await == 0).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dead_minority_is_tolerated() {
    for count in [3, 5] {
        let servers = servers(count).await;
        let (dead, alive) = servers.split_at(count / 2);
        let one = contender(&servers).await;
        let other = contender(&servers).await;
        let guard = one.lock().await.unwrap();
        until_held(&guard, &vec![true; count]).await;

        for server in dead {
            server.kill().await;
        }
        sleep(TTL + SLACK).await;
        assert!(guard.is_held(), "{:?}", guard.members());
        assert!(held(&guard).iter().filter(|held| **held).count() == alive.len());
        assert!(is_busy(other.try_lock().await));
        guard.release().await.unwrap();

        // The acquisition does not wait for members known to be down.
        let start = Instant::now();
        let guard = other.lock().await.unwrap();
        assert!(start.elapsed() <= MEMBER_TIMEOUT + SLACK, "{:?}", start.elapsed());

        join_all(dead.iter().map(RedisServer::restart)).await;
        until_held(&guard, &vec![true; count]).await;
        guard.release().await.unwrap();
        assert_no_leftovers(&servers).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hung_minority_is_tolerated() {
    let _cited = record_behaviours("redis", &[30]);
    for count in [3, 5] {
        let servers = servers(count).await;
        let (hung, alive) = servers.split_at(count / 2);
        let one = contender(&servers).await;
        let other = contender(&servers).await;

        hung.iter().for_each(RedisServer::pause);
        let guard = one.lock().await.unwrap();
        assert!(is_busy(other.try_lock().await));

        let waiting = tokio::spawn(async move { other.lock().await });
        sleep(MEMBER_TIMEOUT * 2).await;
        let start = Instant::now();
        guard.release().await.unwrap();
        let guard = soon(waiting).await.unwrap().unwrap();
        assert!(start.elapsed() <= MEMBER_TIMEOUT + SLACK, "{:?}", start.elapsed());

        hung.iter().for_each(RedisServer::resume);
        until_held(&guard, &vec![true; count]).await;
        guard.release().await.unwrap();
        assert_no_leftovers(alive).await;
        assert_no_leftovers(hung).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_members_count_as_unavailable() {
    let _cited = record_behaviours("redis", &[30]);
    let servers = servers(3).await;
    let proxies = proxies(&servers).await;
    let one = contender_at(proxies.iter().map(Proxy::endpoint)).await;

    // The round trip is above the member timeout and below the request timeout.
    let delay = Duration::from_millis(400);
    proxies[0].delay(delay);
    let guard = one.lock().await.unwrap();
    until_held(&guard, &[true; 3]).await;
    guard.release().await.unwrap();
    assert_no_leftovers(&servers).await;

    proxies[1].delay(delay);
    let error = one.try_lock().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
    for label in ["1", "2"] {
        assert!(error.to_string().contains(&format!("member {label:?} did not answer in time")), "{error}");
    }
    assert_eq!(entries(&servers[2]).await, 0, "released before the call returned");
    assert_no_leftovers(&servers).await;

    // With a longer member timeout, the slow members count.
    let with_long_timeout = one.clone().member_timeout(delay * 4);
    soon(with_long_timeout.lock()).await.unwrap().release().await.unwrap();
    assert_no_leftovers(&servers).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failing_to_reach_a_majority_leaves_no_entries() {
    let _cited = record_behaviours("redis", &[30]);
    for count in [3, 5] {
        let servers = servers(count).await;
        let (hung, alive) = servers.split_at(count / 2 + 1);
        let one = contender(&servers).await;

        hung.iter().for_each(RedisServer::pause);
        let start = Instant::now();
        let error = one.try_lock().await.unwrap_err();
        assert_eq!((error.kind(), error.name()), (ErrorKind::Unavailable, Some("x")), "{error}");
        assert!(start.elapsed() <= MEMBER_TIMEOUT * 2 + SLACK, "{:?}", start.elapsed());
        for server in alive {
            assert_eq!(entries(server).await, 0, "released before the call returned");
        }

        let max_wait = Duration::from_millis(1500);
        let start = Instant::now();
        let error = one.try_lock_for(max_wait).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
        assert!(start.elapsed() <= max_wait + SLACK, "the timeout covers all members: {:?}", start.elapsed());
        assert_no_leftovers(alive).await;

        // The first waiter is cancelled. The second waits until the members resume.
        assert!(timeout(Duration::from_millis(700), one.lock()).await.is_err());
        assert_no_leftovers(alive).await;

        let waiting = tokio::spawn(async move { one.lock().await });
        hung.iter().for_each(RedisServer::resume);
        let guard = soon(waiting).await.unwrap().unwrap();
        until_held(&guard, &vec![true; count]).await;
        for server in &servers {
            assert_eq!(entries(server).await, 1, "earlier attempts left entries");
        }

        guard.release().await.unwrap();
        assert_no_leftovers(&servers).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partitioned_holder_is_notified_before_the_next_grant() {
    let servers = servers(3).await;
    let proxies = proxies(&servers).await;
    let one = contender_at(proxies.iter().map(Proxy::endpoint)).await;
    let other = contender(&servers).await;
    let guard = one.lock().await.unwrap();
    until_held(&guard, &[true; 3]).await;

    let watched = guard.held();
    let loss = tokio::spawn(async move { (watched.lost().await, Instant::now()) });
    let watched = guard.held();
    let waiting = tokio::spawn(async move {
        let next = other.lock().await.unwrap();
        (watched.is_held(), Instant::now(), next)
    });
    sleep(MEMBER_TIMEOUT).await;

    // Cut the holder off from two of three members.
    proxies[0].black_hole();
    proxies[2].black_hole();
    let remaining = guard.remaining();
    assert!(remaining <= TTL, "{remaining:?}");

    let (lost, noticed) = soon(loss).await.unwrap();
    assert_eq!(lost, LossReason::DeadlinePassed, "{lost}");
    assert_eq!(
        guard.members().iter().map(|member| member.is_held()).collect::<Vec<_>>(),
        [false, true, false]
    );

    drop(guard);
    let (did_both_hold, granted, next) = soon(waiting).await.unwrap();
    assert!(
        !did_both_hold && granted > noticed,
        "granted {:?} before the holder was notified",
        noticed - granted
    );

    next.release().await.unwrap();
    proxies.iter().for_each(Proxy::heal);
    assert_no_leftovers(&servers).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_lock_is_lost_when_a_majority_crashes() {
    let servers = servers(5).await;
    let one = contender(&servers).await;
    let other = contender(&servers).await;
    let guard = one.lock().await.unwrap();
    until_held(&guard, &[true; 5]).await;

    for server in &servers[..3] {
        server.kill().await;
    }
    assert!(guard.is_held(), "grants stay valid until the deadline");
    let lost = soon(guard.lost()).await;
    assert!(guard.members().iter().filter(|member| member.is_held()).count() == 2, "{lost}");

    let error = other.try_lock().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
    let error = guard.release().await.unwrap_err();
    assert!(error.loss_reason().is_some(), "{error}");
    assert_no_leftovers(&servers[3..]).await;

    join_all(servers[..3].iter().map(RedisServer::restart)).await;
    let next = soon(other.lock()).await.unwrap();
    next.release().await.unwrap();
    assert_no_leftovers(&servers).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_holder_survives_a_rolling_restart() {
    let servers = servers(3).await;
    let one = contender(&servers).await;
    let other = contender(&servers).await;
    let guard = one.lock().await.unwrap();
    until_held(&guard, &[true; 3]).await;

    for server in &servers {
        server.restart().await;
        assert!(guard.is_held());
        // The holder must have this member back before the next restart.
        until(async || entries(server).await == 1 && held(&guard) == [true; 3]).await;
        assert!(is_busy(other.try_lock().await));
    }

    // The same with complete data loss on each server.
    for server in &servers {
        server.command(&["FLUSHALL"]).await;
        until(async || entries(server).await == 1 && held(&guard) == [true; 3]).await;
        assert!(guard.is_held());
        assert!(is_busy(other.try_lock().await));
    }

    guard.release().await.unwrap();
    assert_no_leftovers(&servers).await;
}

/// A member of a bare majority is flushed. Until the holder notices, there can be a second holder.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_loss_on_one_member_of_a_bare_majority_allows_a_second_holder() {
    let servers = servers(3).await;
    let proxy = Proxy::start(&servers[2].endpoint()).await;
    let near = [servers[0].endpoint(), servers[1].endpoint()];
    let far = proxy.endpoint();
    let one = contender_at(near.into_iter().chain([far])).await;
    let other = contender(&servers).await;

    proxy.black_hole();
    let guard = one.lock().await.unwrap();
    assert_eq!(held(&guard), [true, true, false]);

    servers[1].command(&["FLUSHALL"]).await;
    // `other` also lost its session on this member. Retry until it has a new session.
    let second = soon(async {
        loop {
            if let Some(second) = other.try_lock().await.optional().unwrap() {
                break second;
            }
        }
    })
    .await;

    assert!(second.is_held());
    let lost = soon(guard.lost()).await;
    assert!(!guard.members()[1].is_held() && second.is_held(), "the first holder notices later: {lost}");

    drop(guard);
    second.release().await.unwrap();
    proxy.heal();
    assert_no_leftovers(&servers).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exclusion_holds_under_contention_while_members_crash() {
    const ROUNDS: usize = 12;
    let servers = servers(5).await;
    let last: Arc<Mutex<Option<CompositeHeld>>> = Arc::default();

    let mut tasks = Vec::new();
    for _ in 0..4 {
        let lock = contender(&servers).await;
        let last = last.clone();
        tasks.push(tokio::spawn(async move {
            let mut kept = 0;
            for _ in 0..ROUNDS {
                let guard = lock.lock().await.unwrap();
                let before = last.lock().unwrap().replace(guard.held());
                assert!(before.is_none_or(|before| !before.is_held()), "two holders at once");
                let worked = guard.run_ignoring_stop(sleep(Duration::from_millis(20))).await;
                kept += usize::from(worked.is_ok() && guard.release().await.is_ok());
            }
            kept
        }));
    }

    let faults = async {
        for at in [0, 3, 1, 4] {
            servers[at].kill().await;
            servers[(at + 1) % 5].pause();
            sleep(Duration::from_millis(300)).await;
            servers[(at + 1) % 5].resume();
            servers[at].restart().await;
            sleep(Duration::from_millis(300)).await;
        }
    };

    let (kept, ()) = tokio::join!(join_all(tasks), faults);
    for kept in kept {
        assert_eq!(kept.unwrap(), ROUNDS, "at most a minority was down at any time");
    }
    assert_no_leftovers(&servers).await;
}
