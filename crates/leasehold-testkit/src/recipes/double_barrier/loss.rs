//! Cases for parties that die, give up or lose their session.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::ErrorKind;

use super::{KIND, abort_party, assert_peer_lost, enter_all, leave_all, spawn_enter, spawn_leave};
use crate::call_counter::CallCounter;
use crate::fixture::{Fixture, TEST_TIMEOUT, assert_fails, joined, soon, wait_until};
use crate::polls::poll_times;

/// Waits until each waiting party (one per coordinator) has seen `parties` entries. A party cannot
/// report the loss of a peer that it never saw.
async fn wait_until_parties_seen<const N: usize>(waiting: [&Arc<CallCounter>; N], parties: usize) {
    let have_seen = async || waiting.iter().all(|party| party.watched_queue_len() == parties);
    wait_until("the waiting parties have seen each other", have_seen).await;
}

pub(super) async fn peers_are_notified_when_a_party_crashes_after_entering(fixture: Fixture) {
    let fixture = fixture.with_session_kills();
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;
    let mut killable = fixture.killable_coordinator().await;
    let [a, b, dead] = enter_all([&coordinator, &other, &killable.coordinator]).await;
    let early = spawn_leave(a);
    killable.kill();
    assert_peer_lost(joined("the leaving party is notified", early).await);
    assert_peer_lost(joined("the working party is notified when leaving", spawn_leave(b)).await);
    assert!(!dead.is_held());
    drop(dead);
    let parties = enter_all([&coordinator, &other, &coordinator]).await;
    leave_all(parties).await;
    fixture.wait_until_empty().await;
}

pub(super) async fn peers_are_notified_when_a_waiting_party_crashes(fixture: Fixture) {
    let fixture = fixture.with_session_kills();
    let (coordinator, here) = fixture.counting_coordinator().await;
    let (other, there) = fixture.counting_coordinator().await;
    let observer = fixture.observer().await;
    let mut killable = fixture.killable_coordinator().await;

    let dead = spawn_enter(&killable.coordinator, 4);
    observer.wait_for_len_of(KIND, "one", 1).await;
    let waiting = [spawn_enter(&coordinator, 4), spawn_enter(&other, 4)];
    observer.wait_for_len_of(KIND, "one", 3).await;
    wait_until_parties_seen([&here, &there], 3).await;

    killable.kill();
    for party in waiting {
        assert_peer_lost(joined("the waiting parties are notified", party).await);
    }
    assert_fails(dead.await.expect("no panic"), ErrorKind::DriverGone);

    crash_a_party_before_its_round(&fixture).await;

    // All parties enter at once, while the earlier entries may still exist.
    let parties = enter_all([&coordinator, &other, &coordinator, &other]).await;
    leave_all(parties).await;
    fixture.wait_until_empty().await;
}

/// Kills a party that waits for the next round. Its peer must not wait for the dead party when the
/// current round ends.
async fn crash_a_party_before_its_round(fixture: &Fixture) {
    let (coordinator, here) = fixture.counting_coordinator().await;
    let other = fixture.coordinator().await;
    let observer = fixture.observer().await;
    observer.wait_for_len_of(KIND, "one", 0).await;

    let mut killable = fixture.killable_coordinator().await;
    let [a, b] = enter_all([&coordinator, &other]).await;
    let dead = spawn_enter(&killable.coordinator, 2);
    observer.wait_for_len_of(KIND, "one", 3).await;
    let waits = spawn_enter(&coordinator, 2);
    observer.wait_for_len_of(KIND, "one", 4).await;
    wait_until_parties_seen([&here], 4).await;

    killable.kill();
    observer.wait_for_len_of(KIND, "one", 3).await;
    assert!(!waits.is_finished(), "the round before is not over");

    leave_all([a, b]).await;
    assert_peer_lost(joined("the waiting party is notified", waits).await);
    assert_fails(dead.await.expect("no panic"), ErrorKind::DriverGone);
    observer.wait_for_len_of(KIND, "one", 0).await;
}

pub(super) async fn peers_are_notified_when_a_party_is_cancelled(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let observer = fixture.observer().await;

    for _ in 0..3 {
        // Use a new counter, which has seen no parties yet.
        let (other, there) = fixture.counting_coordinator().await;
        let cancelled = spawn_enter(&coordinator, 3);
        let waits = spawn_enter(&other, 3);
        observer.wait_for_len_of(KIND, "one", 2).await;
        wait_until_parties_seen([&there], 2).await;

        abort_party(cancelled);
        assert_peer_lost(joined("the waiting party is notified", waits).await);
        observer.wait_for_len_of(KIND, "one", 0).await;

        // Drop the guard without calling `leave`.
        let [a, b] = enter_all([&coordinator, &other]).await;
        drop(a);
        assert_peer_lost(joined("the leaving party is notified", spawn_leave(b)).await);

        // Call `leave`, but drop its future.
        let [a, b] = enter_all([&coordinator, &other]).await;
        assert!(poll_times(a.leave(), 1, Duration::ZERO).await.is_none(), "leaving waits for the peer");
        joined("all are out", spawn_leave(b)).await.expect("the peer has left");
        observer.wait_for_len_of(KIND, "one", 0).await;
    }

    fixture.wait_until_empty().await;
}

pub(super) async fn the_barrier_is_reusable_after_all_parties_crash(fixture: Fixture) {
    let fixture = fixture.with_session_kills();
    let coordinator = fixture.coordinator().await;
    let mut first = fixture.killable_coordinator().await;
    let mut second = fixture.killable_coordinator().await;
    let parties = enter_all([&first.coordinator, &second.coordinator]).await;
    first.kill();
    second.kill();
    // Start entering while the sessions of the dead parties still exist.
    let [a, b] = enter_all([&coordinator, &coordinator]).await;
    assert!(a.round() > parties[0].round());
    leave_all([a, b]).await;
    drop(parties);
    fixture.wait_until_empty().await;
}

pub(super) async fn a_lost_session_is_reported_to_the_party_and_its_peers(fixture: Fixture) {
    let fixture = fixture.with_session_kills();
    let (coordinator, here) = fixture.counting_coordinator().await;
    let (other, there) = fixture.counting_coordinator().await;
    let observer = fixture.observer().await;

    let lost = spawn_enter(&coordinator, 3);
    let waits = spawn_enter(&other, 3);
    observer.wait_for_len_of(KIND, "one", 2).await;
    // A party that loses its session before this point enqueues again, like any waiter.
    wait_until_parties_seen([&here, &there], 2).await;

    fixture.expire(&coordinator).await;
    let error = joined("the loss is reported", lost).await.expect_err("lost");
    assert_eq!(error.kind(), ErrorKind::Lost, "{error}");
    assert!(error.loss_reason().is_some());
    assert_peer_lost(joined("the peer is notified", waits).await);

    // Wait for the old entries to disappear, because they specify three parties.
    observer.wait_for_len_of(KIND, "one", 0).await;
    let [a, b] = enter_all([&coordinator, &other]).await;
    let held = a.held();
    fixture.expire(&coordinator).await;
    soon("the party inside is notified", held.lost()).await;
    assert_fails(joined("an answer", spawn_leave(a)).await, ErrorKind::Lost);
    assert_peer_lost(joined("the peer is notified", spawn_leave(b)).await);

    let parties = enter_all([&coordinator, &other]).await;
    leave_all(parties).await;

    // Shutting down interrupts a waiting party.
    let waits = spawn_enter(&coordinator, 2);
    observer.wait_for_len_of(KIND, "one", 1).await;
    coordinator.shutdown(TEST_TIMEOUT).await.expect("nothing is held");
    assert_fails(joined("an answer", waits).await, ErrorKind::Closed);
    fixture.wait_until_empty().await;
}
