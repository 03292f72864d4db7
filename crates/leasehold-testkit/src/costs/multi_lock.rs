//! The cost of a multi-lock. The engine's tests count its round trips, which needs a paused clock.

use leasehold_core::composite::MultiLock;

use super::growth::{Growth, Participants, assert_growth};
use crate::fixture::Fixture;

/// Makes even the small set large enough for its members to be tried concurrently.
const MEMBERS_PER_PARTICIPANT: usize = 2;

pub(super) async fn multi_lock_traffic_is_at_most_linear_in_member_count(fixture: Fixture) {
    let prepare = async |participants: &Participants| {
        let coordinator = participants.coordinator().await;
        let names = (0..MEMBERS_PER_PARTICIPANT * participants.size).map(|index| index.to_string());
        names.fold(MultiLock::new(), |multi, name| multi.member("service", coordinator.mutex(name)))
    };
    assert_growth(&fixture, Growth::Linear, prepare, async |multi, _| {
        multi.lock().await.expect("free").release().await.expect("released");
    })
    .await;
}
