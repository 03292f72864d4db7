//! The conformance suite for the double barrier.
//!
//! The cases prove:
//!
//! * No party passes until all have entered, or exits until all are leaving. A slow party never
//!   misses a round.
//! * Exactly n parties pass, in order. Extra parties wait for the next round.
//! * No party hangs after a server crash.
//! * The death of a party is reported to its waiting or leaving peers. The barrier stays usable,
//!   even if all parties die.
//! * Dropping `enter` or the guard counts as dying. A dropped `leave` continues.
//! * A lost session is reported to the party and its peers, both when entering and when leaving.
//! * Spurious wake-ups and foreign data never let a party through. Foreign data in the round
//!   register causes `Corrupt`, both when entering and when leaving.
//! * A party count of zero and mismatched counts are refused.
//! * Cancellation at any poll leaves no entry, and the barrier stays usable.

mod foreign_data;
mod loss;
mod rounds;

use leasehold_core::backend::KeyKind;
use leasehold_core::barrier::DoubleBarrierGuard;
use leasehold_core::{Coordinator, Error, ErrorKind};
use tokio::task::JoinHandle;

use super::table;
use crate::fixture::{assert_fails_for, granted, joined, spawn};

table! {
    rounds::parties_enter_and_leave_together_in_every_round
    rounds::parties_do_not_hang_after_a_server_restart [61]
    rounds::extra_parties_wait_for_the_next_round [62, 65]
    loss::peers_are_notified_when_a_party_crashes_after_entering [63]
    loss::peers_are_notified_when_a_waiting_party_crashes [63]
    loss::peers_are_notified_when_a_party_is_cancelled [63]
    loss::the_barrier_is_reusable_after_all_parties_crash [63]
    loss::a_lost_session_is_reported_to_the_party_and_its_peers
    foreign_data::foreign_data_and_spurious_wake_ups_do_not_open_the_barrier [64]
    foreign_data::malformed_barrier_state_is_reported_as_corrupt
    foreign_data::invalid_or_mismatched_party_counts_are_rejected
    foreign_data::enter_and_leave_can_be_dropped_at_every_poll
}

const KIND: KeyKind = KeyKind::DoubleBarrier;

type Entering = JoinHandle<Result<DoubleBarrierGuard, Error>>;

fn spawn_enter(coordinator: &Coordinator, parties: u32) -> Entering {
    let barrier = coordinator.double_barrier("one", parties);
    spawn(async move { barrier.enter().await })
}

fn spawn_leave(inside: DoubleBarrierGuard) -> JoinHandle<Result<(), Error>> {
    spawn(inside.leave())
}

/// Aborts a party that is waiting or inside. Consumes the handle, because the handle of a finished
/// task keeps the guard alive.
fn abort_party(party: Entering) {
    party.abort();
}

/// Enters with a party for each coordinator, and returns the guards.
async fn enter_all<const N: usize>(coordinators: [&Coordinator; N]) -> [DoubleBarrierGuard; N] {
    expect_entered(coordinators.map(|coordinator| spawn_enter(coordinator, N as u32))).await
}

/// Waits until all parties are inside in the same round, and returns the guards.
async fn expect_entered<const N: usize>(tasks: [Entering; N]) -> [DoubleBarrierGuard; N] {
    let mut inside = Vec::new();
    for task in tasks {
        inside.push(granted("all are let in", task).await);
    }
    assert!(inside.iter().all(|party| party.round() == inside[0].round() && party.is_held()));
    inside.try_into().expect("a guard for each party")
}

async fn leave_all<const N: usize>(parties: [DoubleBarrierGuard; N]) {
    for task in parties.map(spawn_leave) {
        joined("all are out", task).await.expect("left");
    }
}

#[track_caller]
fn assert_peer_lost<T>(outcome: Result<T, Error>) {
    assert_fails_for(outcome, ErrorKind::PeerLost, "one");
}
