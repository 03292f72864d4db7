//! The conformance suite of reconciliation: the comparison of a session with the server.
//!
//! The sessions survive three faults that no notification reports:
//!
//! * The service is restored from a backup, and so forgets its last writes.
//! * Notifications stop permanently, while requests still work.
//! * A reply of the former server arrives after a restore.
//!
//! The cases prove:
//!
//! * A holder is notified if its entry is gone.
//! * An entry without an owner is removed, and its former holder can lock again.
//! * An entry with an owner stays.
//! * A session that has missed the event of an entry does not overtake this entry.
//! * A waiter is granted as soon as the server's queue allows. Observers, and waits on registers,
//!   barriers and latches, also follow the server's state.
//!
//! A case runs several *scenarios* concurrently, so that they share a fault and its waiting time.
//! The workspace's tests check the limit of one TTL with a paused clock.

mod late_replies;
mod lost_notifications;
mod ownership;
mod restored_holds;
mod restored_waits;
mod scenario;
mod skipped_events;
mod slow_enqueue;

use std::time::Duration;

use leasehold_core::cohort::CohortConfig;
use leasehold_core::election::LeaderStream;
use leasehold_core::group::MemberStream;
use leasehold_core::{Held, LossReason};

use super::table;
use crate::fixture::{next_matching, soon};

table! {
    restored_holds::holds_after_a_restore [77, 78]
    restored_waits::waits_after_a_restore [80, 81]
    lost_notifications::holds_without_notifications [77]
    lost_notifications::waits_without_notifications [80, 81]
    late_replies::late_replies_of_the_former_server [77, 80, 81]
    ownership::owned_entries_stay [79]
    skipped_events::grants_after_skipped_events
}

/// The name of the lock or register in all scenarios.
const NAME: &str = "one";

/// Longer than any case.
const LONG: Duration = Duration::from_secs(3600);

fn lingering_cohort() -> CohortConfig {
    CohortConfig::new().max_time(LONG).linger(LONG)
}

async fn expect_entry_removed(held: &Held) {
    assert_eq!(soon("the holder is notified", held.lost()).await, LossReason::EntryRemoved);
}

/// Waits until the stream shows a leader with `value`, or no leader if `value` is `None`.
async fn wait_for_leader(stream: &mut LeaderStream, value: Option<&str>) {
    next_matching(stream, &format!("the leader is {value:?}"), |leader| {
        leader.as_ref().map(|leader| leader.value()) == value.map(str::as_bytes)
    })
    .await;
}

/// Waits until the stream shows members with these values, in this order.
async fn wait_for_members(stream: &mut MemberStream, values: &[&str]) {
    next_matching(stream, &format!("the members are {values:?}"), |members| {
        members.iter().map(|member| &member.value).eq(values)
    })
    .await;
}
