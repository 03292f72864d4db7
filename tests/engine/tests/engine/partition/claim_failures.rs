//! Rejected, lost and corrupt claims, and members that are at capacity.

use std::sync::atomic::Ordering;

use leasehold::memory::{Fault, Operation};
use leasehold_core::backend::{LockBackend, UpdateEntry};
use leasehold_fixtures::fleet::{TTL, group_path};
use leasehold_testkit::hooks::HookedBackend;

use super::small_server::SmallServer;
use super::*;
use crate::fixture::{inject, raw_session};

#[tokio::test(start_paused = true)]
async fn failed_claim_writes_are_retried_without_stopping_items() {
    for fault in [Fault::Deny, Fault::Refuse, Fault::LoseRequest] {
        let mut fleet = Fleet::settled(&[30; 3]).await;
        let writes = inject(&fleet.service, Operation::UpdateEntry, fault);
        fleet.stop(2);

        assert_eq!(fleet.run_for(100).await.starts, 0, "{fault:?}");
        assert_eq!(fleet.shares(), [10, 10], "{fault:?}");
        assert_eq!(fleet.replica(0).status().unclaimed_items, 10, "{fault:?}");
        assert!(writes.load(Ordering::SeqCst) < 500, "{fault:?}: {writes:?} writes");

        fleet.service.clear_on_call();
        fleet.run_for(20).await;
        assert_eq!(fleet.shares(), [15, 15], "{fault:?}");

        let status = fleet.replica(0).status();
        assert!(status.is_healthy() && status.unclaimed_items == 0, "{fault:?}: {status:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn member_hands_off_items_even_if_its_writes_are_rejected() {
    for fault in [Fault::Deny, Fault::Refuse] {
        let mut fleet = Fleet::settled(&[12]).await;
        let session = fleet.replica(0).status().session.clone();
        fleet.service.on_call(move |call| {
            if call.operation == Operation::UpdateEntry && call.session == session {
                fault
            } else {
                Fault::None
            }
        });

        for _ in 0..2 {
            fleet.start(12);
            fleet.run_for(35).await;
            assert_even(&fleet.shares(), 12);
        }
    }
}

/// Replaces the claims of the oldest member, as an external tool might.
async fn overwrite_claims(fleet: &Fleet, claims: &str) {
    let entry = fleet.service.entries(&group_path()).remove(0);
    let (rest, _) = str::from_utf8(&entry.value).unwrap().split_once("&claims=").unwrap();
    let value = format!("{rest}&claims={claims}").into();

    let queue = raw_session(&fleet.service.backend(), TTL).await.queue(&group_path());
    let update = UpdateEntry { attempt: entry.attempt, mode: entry.mode, value, if_version: None };
    queue.update_entry(update).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_member_repairs_its_damaged_or_outdated_claims() {
    for claims in ["%FF", "healthy.new.0.", "offering.settled.99.abcdef"] {
        let fleet = Fleet::settled(&[30; 3]).await;
        overwrite_claims(&fleet, claims).await;

        fleet.run_for(15).await;
        assert_eq!(claim_counts(&fleet).await, [10; 3], "{claims}");
        assert_stable(&fleet).await;
    }
}

#[tokio::test(start_paused = true)]
async fn claims_never_exceed_the_value_size_limit() {
    let mut fleet = Fleet::new(0);
    fleet.start_over(200, |link| {
        let mut capabilities = link.capabilities();
        capabilities.max_value_bytes = 1_000;
        HookedBackend::new(link, capabilities)
    });
    fleet.run_for(60).await;

    assert!(fleet.service.entries(&group_path())[0].value.len() <= 1_000);
    assert_eq!(members_in(&fleet, MemberState::Full).await, 1);
    assert!(progressing(&fleet) > 0);
    assert_eq!(fleet.replica(0).status().unclaimed_items, 200 - progressing(&fleet));

    fleet.start(200);
    fleet.run_for(1).await;
    assert_eq!(progressing(&fleet), 200);
}

#[tokio::test(start_paused = true)]
async fn member_adapts_to_a_lower_server_side_size_limit() {
    let mut fleet = Fleet::new(0);
    fleet.start_over(400, |link| HookedBackend::new(link, SmallServer::new(usize::MAX)));
    fleet.run_for(120).await;

    let free_bytes = SmallServer::MAX_VALUE_BYTES - fleet.service.entries(&group_path())[0].value.len();
    assert!(free_bytes < 60, "{free_bytes} free bytes");
    assert_eq!(fleet.shares(), claim_counts(&fleet).await);
    assert!(!fleet.replica(0).status().is_healthy());
}

#[tokio::test(start_paused = true)]
async fn full_member_backs_off_and_recovers_when_capacity_grows() {
    for items in [11, 60] {
        let server = SmallServer::new(10);
        let mut fleet = Fleet::new(0);
        fleet.start_over(items, |link| HookedBackend::new(link, server.clone()));
        fleet.run_for(40).await;

        let mut writes = 0;
        for _ in 0..30 {
            writes += fleet.run_for(1).await.writes;
            let status = fleet.replica(0).status();
            assert!(!status.is_healthy() && status.unclaimed_items == items - 10, "{status:?}");
            assert_eq!(members_in(&fleet, MemberState::Full).await, 1);
            assert_eq!(fleet.shares(), [10]);
        }
        assert!(writes <= 20, "{writes} writes");

        server.set_capacity(usize::MAX);
        fleet.run_for(20).await;
        assert_eq!(fleet.shares(), [items]);
        assert!(fleet.replica(0).status().is_healthy());
        assert_eq!(members_in(&fleet, MemberState::Healthy).await, 1);
    }
}

#[tokio::test(start_paused = true)]
async fn items_that_a_full_member_cannot_take_go_to_the_others() {
    let server = SmallServer::new(4);
    let mut fleet = Fleet::settled(&[30; 2]).await;
    let full = fleet.start_over(30, |link| HookedBackend::new(link, server.clone()));

    fleet.run_for(40).await;
    assert_eq!(fleet.shares(), [13, 13, 4]);
    assert!(fleet.replica(full).status().is_healthy());

    let figures = fleet.run_for(300).await;
    assert!(figures.starts <= 5, "expected one retry per minute: {figures:?}");

    server.set_capacity(usize::MAX);
    fleet.run_for(70).await;
    assert_eq!(fleet.shares(), [10; 3]);
}
