//! The conformance suite of the double barrier.
//!
//! The cases prove:
//!
//! * No party passes before all have entered, and no party is out before all are leaving. A slow
//!   party misses no round.
//! * Exactly n parties pass, in order. Extra parties wait for the next round.
//! * No party hangs after a server crash.
//! * The death of a party is reported to its waiting or leaving peers. The barrier stays usable,
//!   even if all parties die.
//! * Dropping `enter` or the guard counts as dying. A dropped `leave` continues.
//! * A lost session is reported to the party and its peers, both when entering and when leaving.
//! * Spurious wake-ups and foreign data let no party pass. Foreign data in the round register
//!   causes `Corrupt`, both when entering and when leaving.
//! * A party count of zero and mismatched counts are refused.
//! * Cancellation at any poll leaves no entry, and the barrier stays usable.

mod foreign_data;
mod loss;
mod rounds;

use leasehold_core::{Coordinator, DoubleBarrierGuard, Error, ErrorKind, Kind};
use tokio::task::JoinHandle;

use super::table;
use crate::fixture::{Fixture, soon, spawn};
use foreign_data::{
    dropped_at_every_poll, foreign_data_and_spurious_wake_ups_let_no_party_pass,
    foreign_round_data_is_reported_as_corrupt, invalid_or_differing_party_counts_are_refused,
};
use loss::{
    a_lost_session_is_reported_to_the_party_and_its_peers, a_party_that_dies_inside,
    a_party_that_dies_while_it_waits, a_party_that_gives_up,
    the_barrier_is_usable_after_all_parties_die_inside,
};
use rounds::{
    a_restart_while_waiting, extra_parties_wait_for_the_next_round,
    parties_enter_and_leave_together_in_every_round,
};

table! {
    parties_enter_and_leave_together_in_every_round
    a_restart_while_waiting [61]
    extra_parties_wait_for_the_next_round [62, 65]
    a_party_that_dies_inside [63]
    a_party_that_dies_while_it_waits [63]
    a_party_that_gives_up [63]
    the_barrier_is_usable_after_all_parties_die_inside [63]
    a_lost_session_is_reported_to_the_party_and_its_peers
    foreign_data_and_spurious_wake_ups_let_no_party_pass [64]
    foreign_round_data_is_reported_as_corrupt
    invalid_or_differing_party_counts_are_refused
    dropped_at_every_poll
}

const KIND: Kind = Kind::DoubleBarrier;

fn spawn_enter(node: &Coordinator, parties: u32) -> JoinHandle<Result<DoubleBarrierGuard, Error>> {
    let barrier = node.double_barrier("one", parties);
    spawn(async move { barrier.enter().await })
}

fn spawn_leave(inside: DoubleBarrierGuard) -> JoinHandle<Result<(), Error>> {
    spawn(inside.leave())
}

/// Ends a party that is waiting or inside. Consumes the handle, because the handle of a finished
/// task keeps the guard alive.
fn abort_party(party: JoinHandle<Result<DoubleBarrierGuard, Error>>) {
    party.abort();
}

async fn join_party<T: Send>(what: &str, task: JoinHandle<Result<T, Error>>) -> Result<T, Error> {
    soon(what, task).await.expect("no panic")
}

/// Enters with a party for each node, and returns the guards.
async fn enter_all<const N: usize>(nodes: [&Coordinator; N]) -> [DoubleBarrierGuard; N] {
    let tasks = nodes.map(|node| spawn_enter(node, N as u32));
    let mut inside = Vec::new();
    for task in tasks {
        inside.push(join_party("all are let in", task).await.expect("let in"));
    }
    assert!(inside.iter().all(|party| party.round() == inside[0].round() && party.is_held()));
    inside.try_into().expect("a guard for each party")
}

async fn leave_all<const N: usize>(parties: [DoubleBarrierGuard; N]) {
    for task in parties.map(spawn_leave) {
        join_party("all are out", task).await.expect("left");
    }
}

/// Waits until all entries are deleted. The round register stays.
async fn wait_until_empty(fixture: &Fixture) {
    fixture.wait_until_empty().await;
}

fn assert_peer_lost<T: std::fmt::Debug>(outcome: Result<T, Error>) {
    let error = outcome.expect_err("a party is gone");
    assert_eq!((error.kind(), error.name()), (ErrorKind::PeerLost, Some("one")), "{error}");
}
