//! The documented effects of a jump in the server's wall clock while locks are held.

use std::assert_matches;
use std::time::Duration;

use leasehold::fencing::Fence;
use leasehold_core::LossReason;
use leasehold_fixtures::servers::{ClockOffset, RedisServer, ServerOptions, WallClock};
use leasehold_fixtures::{spawn_lock, until};
use leasehold_testkit::proxy::Proxy;
use tokio::time::{Instant, timeout};

use crate::fixture::*;

/// The TTL of a holder that is disconnected for a while.
const SHORT_TTL: Duration = Duration::from_secs(6);

/// A TTL long enough that no renewal (every TTL / 3) happens during a test.
const SLOW_TTL: Duration = Duration::from_secs(60);

const JUMP: Duration = Duration::from_secs(120);

/// Starts a server with an adjustable clock, initially correct.
async fn server_with_adjustable_clock() -> (WallClock, RedisServer) {
    let clock = WallClock::start();
    let server = RedisServer::start(ServerOptions::default().wall_clock(&clock)).await;
    // Verify that the server uses this clock.
    let before = time_of(&server).await;
    clock.set(ClockOffset::Forward(Duration::from_secs(1_000)));
    // Valkey reads its clock once per millisecond.
    soon(async { while time_of(&server).await < before + Duration::from_secs(1_000) {} }).await;
    clock.set(ClockOffset::Zero);
    (clock, server)
}

/// Returns the server's time.
async fn time_of(server: &RedisServer) -> Duration {
    let time = server.command(&["TIME"]).await.texts();
    let [seconds, micros] = time.as_slice() else { panic!("{time:?}") };
    Duration::from_secs(seconds.parse().unwrap()) + Duration::from_micros(micros.parse().unwrap())
}

/// The worst case: two holders overlap until the first holder's local deadline. Only the fence
/// protects the data.
#[tokio::test]
async fn the_fence_rejects_the_stale_holder_after_a_forward_jump() {
    let (clock, server) = server_with_adjustable_clock().await;
    let proxy = Proxy::start(&server.endpoint()).await;
    let mut fence = Fence::new();
    let first = new_coordinator(&proxy.endpoint(), SHORT_TTL).await.mutex("a").lock().await.unwrap();
    fence.check_exclusive(first.fencing_token()).unwrap();
    let second_coordinator = new_coordinator(&server.endpoint(), SHORT_TTL).await;

    // Otherwise the entry's removal or the next renewal would notify the first holder.
    proxy.black_hole();
    clock.set(ClockOffset::Forward(JUMP));
    let second = soon(second_coordinator.mutex("a").lock()).await.unwrap();
    assert!(first.held().is_held() && second.held().is_held(), "the first holder cannot know yet");

    assert!(second.fencing_token() > first.fencing_token());
    fence.check_exclusive(second.fencing_token()).unwrap();
    assert!(fence.check_exclusive(first.fencing_token()).is_err(), "the stale token is rejected");
    fence.check_exclusive(second.fencing_token()).unwrap();

    assert_eq!(soon(first.lost()).await, LossReason::DeadlinePassed);
    assert!(!first.held().is_held() && second.held().is_held());

    // Tokens keep increasing when the clock is set back.
    clock.set(ClockOffset::Zero);
    let token = second.fencing_token();
    second.release().await.unwrap();
    let third = soon(second_coordinator.mutex("a").lock()).await.unwrap();
    assert!(third.fencing_token() > token);
    fence.check_exclusive(third.fencing_token()).unwrap();
}

/// A connected holder is notified as soon as another client takes the lock.
#[tokio::test]
async fn the_holder_is_notified_of_a_takeover_after_a_forward_jump() {
    let (clock, server) = server_with_adjustable_clock().await;
    let first = new_coordinator(&server.endpoint(), SLOW_TTL).await.mutex("a").lock().await.unwrap();
    let began = Instant::now();
    clock.set(ClockOffset::Forward(JUMP));
    let second = new_coordinator(&server.endpoint(), SLOW_TTL).await.mutex("a").lock().await.unwrap();
    let lost = soon(first.lost()).await;
    // The service reports why the entry was removed.
    assert_eq!(lost, LossReason::SessionEnded);
    assert!(began.elapsed() < SLOW_TTL / 3, "before any renewal");
    assert!(second.held().is_held() && second.fencing_token() > first.fencing_token());
}

/// All sessions expire at once. The holder notices by its next renewal, and the waiter continues
/// with a new session.
#[tokio::test]
async fn a_forward_jump_expires_the_holder_and_the_waiter_takes_over() {
    let (clock, server) = server_with_adjustable_clock().await;
    let first_coordinator = new_coordinator(&server.endpoint(), SHORT_TTL).await;
    let first = first_coordinator.mutex("a").lock().await.unwrap();

    let waiter = new_coordinator(&server.endpoint(), SHORT_TTL).await;
    let session = waiter.status().borrow().session.clone();
    let waiting = spawn_lock(waiter.mutex("a"));
    let observer = open(&server.endpoint(), SLOW_TTL).await;
    let queue = observer.queue(&lock("a"));
    until(async || contenders(&*queue).await.len() == 2).await;

    let began = Instant::now();
    clock.set(ClockOffset::Forward(JUMP));
    let lost = soon(first.lost()).await.reason();
    assert_matches!(lost, LossReason::SessionEnded | LossReason::EntryRemoved);

    let next = soon(waiting).await.unwrap().unwrap();
    assert!(began.elapsed() < SHORT_TTL, "the server reports the loss before the deadline");
    assert!(next.fencing_token() > first.fencing_token());
    assert_ne!(waiter.status().borrow().session, session);
    next.release().await.unwrap();
}

/// No lock is granted early, and a live session is back to normal after its next renewal. A dead
/// holder's lock expires later by the size of the jump.
#[tokio::test]
async fn a_backward_jump_delays_the_expiry_of_a_dead_holder() {
    // Well beyond the TTL, after which the lock would be free otherwise.
    const BACK: Duration = Duration::from_secs(20);
    let (clock, server) = server_with_adjustable_clock().await;
    let proxy = Proxy::start(&server.endpoint()).await;
    let dead = new_coordinator(&proxy.endpoint(), SHORT_TTL).await.mutex("a").lock().await.unwrap();
    let live_holder = new_coordinator(&server.endpoint(), SHORT_TTL).await;
    let alive = live_holder.mutex("b").lock().await.unwrap();

    let coordinator = new_coordinator(&server.endpoint(), SHORT_TTL).await;
    let a = coordinator.mutex("a");
    let b = coordinator.mutex("b");
    let mut behind_live_holder = tokio::spawn(async move { b.lock().await });
    let behind_dead_holder = tokio::spawn(async move { a.lock().await });

    proxy.black_hole();
    let died_at = Instant::now();
    clock.set(ClockOffset::Back(BACK));

    assert_eq!(soon(dead.lost()).await, LossReason::DeadlinePassed);
    let next = soon(behind_dead_holder).await.unwrap().unwrap();
    assert!(died_at.elapsed() > BACK, "{:?}", died_at.elapsed());
    assert!(next.fencing_token() > dead.fencing_token());

    // The live holder kept renewing after the jump.
    assert!(alive.held().is_held());
    assert!(timeout(Duration::from_millis(100), &mut behind_live_holder).await.is_err());
    let token = alive.fencing_token();
    alive.release().await.unwrap();
    let handed_over = soon(behind_live_holder).await;
    assert!(handed_over.unwrap().unwrap().fencing_token() > token);
}
