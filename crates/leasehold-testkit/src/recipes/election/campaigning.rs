//! Cases for campaigning and for losing or giving up leadership.

use std::time::Duration;

use leasehold_core::backend::KeyKind;
use leasehold_core::{ErrorKind, LossReason};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::helpers::*;
use crate::fixture::{
    Fixture, SHORT_TIMEOUT, TEST_TIMEOUT, assert_fails, assert_fails_for, assert_lost_with_session,
    assert_timed_out, soon, spawn,
};
use crate::is_busy;
use crate::polls::poll_times;

pub(super) async fn next_candidate_leads_after_crash_expiry_or_release(fixture: Fixture) {
    let fixture = fixture.with_session_kills();
    let observer = fixture.observer().await;
    let mut killable = fixture.killable_coordinator().await;
    let second = fixture.coordinator().await;
    let third = fixture.coordinator().await;
    let fourth = fixture.coordinator().await;
    let leaders = LeaderHistory::default();

    let dies = become_leader(&killable.coordinator, "first").await;
    leaders.record(&dies);
    let second_campaign = spawn_campaign(&second, "second");
    wait_for_candidates(&observer, 2).await;
    let third_campaign = spawn_campaign(&third, "third");
    wait_for_candidates(&observer, 3).await;
    let fourth_campaign = spawn_campaign(&fourth, "fourth");
    wait_for_candidates(&observer, 4).await;

    let listed = election(&fourth).candidates().await.expect("answered");
    let values: Vec<_> = listed.iter().map(|candidate| candidate.value()).collect();
    assert_eq!(values, [&b"first"[..], b"second", b"third", b"fourth"], "in order");
    assert_eq!(listed[0].fencing_token(), dies.fencing_token());
    assert_eq!(listed[0].holder().pid, std::process::id());

    killable.kill();
    let expires = wait_until_elected(second_campaign).await;
    leaders.record(&expires);

    fixture.expire(&second).await;
    let releases = wait_until_elected(third_campaign).await;
    // The session was ended externally, not by its deadline, so the notification takes some time.
    let reason = soon("the loss is reported", expires.lost()).await.reason();
    leaders.record(&releases);
    assert_lost_with_session(reason);
    assert!(expires.release().await.expect_err("lost").loss_reason().is_some());

    releases.release().await.expect("released");
    let last = wait_until_elected(fourth_campaign).await;
    leaders.record(&last);
    drop(last);
    fixture.wait_until_empty().await;
}

pub(super) async fn a_candidate_requeues_after_its_session_expires(fixture: Fixture) {
    let fixture = fixture.with_session_kills();
    let leader = fixture.coordinator().await;
    let loser = fixture.coordinator().await;
    let observer = fixture.observer().await;
    let leads = become_leader(&leader, "leader").await;
    let losing = spawn_campaign(&loser, "loser");
    wait_for_candidates(&observer, 2).await;
    fixture.expire_and_wait_for_new_session(&loser).await;
    wait_for_candidates(&observer, 2).await;
    assert!(leads.is_held() && !losing.is_finished());
    leads.release().await.expect("released");
    let next = wait_until_elected(losing).await;
    assert!(next.is_held());
    next.release().await.expect("released");
    fixture.wait_until_empty().await;
}

pub(super) async fn a_failed_campaign_leaves_no_entry(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;
    let observer = fixture.observer().await;
    let too_large = vec![b'x'; coordinator.capabilities().max_value_bytes + 1];
    assert_fails_for(
        election(&coordinator).value(too_large.clone()).campaign().await,
        ErrorKind::TooLarge,
        NAME,
    );
    assert_fails_for(election(&coordinator).value(too_large).try_campaign().await, ErrorKind::TooLarge, NAME);
    let unnamed = coordinator.election("").value("x");
    assert_fails(unnamed.campaign().await, ErrorKind::InvalidName);
    assert_fails(unnamed.leader().await, ErrorKind::InvalidName);
    assert_fails(unnamed.watch(), ErrorKind::InvalidName);
    fixture.wait_until_empty().await;

    let leads = become_leader(&other, "leader").await;
    assert!(is_busy(election(&coordinator).value("x").try_campaign().await));
    assert_timed_out(election(&coordinator).value("x").try_campaign_for(SHORT_TIMEOUT).await);
    wait_for_candidates(&observer, 1).await;
    let cancelled = spawn_campaign(&coordinator, "x");
    wait_for_candidates(&observer, 2).await;
    cancelled.abort();
    wait_for_candidates(&observer, 1).await;
    let shut_down = spawn_campaign(&coordinator, "x");
    wait_for_candidates(&observer, 2).await;
    coordinator.shutdown(TEST_TIMEOUT).await.expect("nothing is held");
    assert_fails(shut_down.await.expect("no panic"), ErrorKind::Closed);
    wait_for_candidates(&observer, 1).await;
    assert!(leads.is_held());
    leads.release().await.expect("released");
    fixture.wait_until_empty().await;
}

/// Drops the future after a growing number of polls. The short poll interval reaches every stage.
pub(super) async fn a_campaign_can_be_dropped_at_every_poll(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;
    let poll_interval = Duration::from_micros(150);
    let campaign = async || election(&coordinator).value("dropped").campaign().await.expect("elected");
    let probe = async || become_leader(&other, "next").await.release().await.expect("released");
    fixture.drop_acquisition_at_every_poll(poll_interval, campaign, probe).await;
    for polls in (1..30).chain([60, 120, 240, 480]) {
        let leads = become_leader(&other, "leader").await;
        let dropped =
            poll_times(election(&coordinator).value("dropped").campaign(), polls, poll_interval).await;
        assert!(dropped.is_none(), "elected while another leads");
        let next = spawn_campaign(&coordinator, "next");
        leads.release().await.expect("released");
        wait_until_elected(next).await.release().await.expect("released");
    }
    fixture.wait_until_empty().await;
}

pub(super) async fn release_succeeds_after_a_failed_set_value(fixture: Fixture) {
    let fixture = fixture.with_disconnects();
    let coordinator = fixture.coordinator().await;
    let other = fixture.direct_coordinator().await;
    let leads = become_leader(&coordinator, "leader").await;
    let next = spawn_campaign(&other, "next");
    wait_for_candidates(&fixture.observer().await, 2).await;

    let too_large = vec![b'x'; coordinator.capabilities().max_value_bytes + 1];
    let error = leads.set_value(too_large).await.expect_err("too large");
    assert_eq!(error.kind(), ErrorKind::TooLarge, "{error}");
    assert!(error.to_string().starts_with("set_value \"one\" on "), "{error}");
    assert!(leads.is_held());

    fixture.service.cut().await;
    let hung = tokio::time::timeout(fixture.service.ttl() / 8, leads.set_value("unheard")).await;
    assert!(hung.is_err(), "the new value stays pending during the outage: {hung:?}");

    fixture.service.heal().await;
    assert!(leads.is_held(), "the outage is shorter than the TTL");
    let leader = election(&other).leader().await.expect("answered").expect("a leader exists");
    assert_eq!(leader.fencing_token(), leads.fencing_token());

    leads.release().await.expect("releasing succeeds after the errors");
    wait_until_elected(next).await.release().await.expect("released");
    fixture.wait_until_empty().await;
}

pub(super) async fn a_manually_removed_leader_can_campaign_again(fixture: Fixture) {
    let fixture = fixture.with_session_kills();
    let coordinator = fixture.coordinator().await;
    let session = coordinator.status().borrow().session.clone();

    let mut before = become_leader(&coordinator, "leader").await;
    for _ in 0..3 {
        wait_for_candidates(&fixture.observer().await, 1).await;
        fixture.service.remove_queue(&fixture.path_of(KeyKind::Election, NAME)).await;
        assert_eq!(soon("the loss is reported", before.lost()).await, LossReason::EntryRemoved);
        assert!(!before.is_held());
        let error = before.set_value("x").await.expect_err("lost");
        assert_eq!(error.loss_reason(), Some(LossReason::EntryRemoved));

        let again = become_leader(&coordinator, "again").await;
        assert!(again.fencing_token() > before.fencing_token());
        assert!(before.release().await.expect_err("lost").loss_reason().is_some());
        assert!(again.is_held(), "the stale release does not affect the new leader");
        before = again;
    }

    assert_eq!(coordinator.status().borrow().session, session, "all on one session");
    before.release().await.expect("released");
    fixture.wait_until_empty().await;
}

/// Runs candidates on both sides of network partitions, some shorter and some longer than the TTL.
/// Leaders step down at different intervals.
///
/// The case never kills a session as an administrator, because the leader would only find out
/// afterwards.
pub(super) async fn network_partitions_never_produce_two_leaders(fixture: Fixture) {
    let fixture = fixture.with_expiry();
    let leaders = LeaderHistory::default();
    let stop = CancellationToken::new();

    let mut candidates = Vec::new();
    for nth in 0_u32..4 {
        let coordinator =
            if nth < 3 { fixture.coordinator().await } else { fixture.direct_coordinator().await };
        let leaders = leaders.clone();
        let stop = stop.clone();

        candidates.push(spawn(async move {
            let election = election(&coordinator).value("candidate");
            while !stop.is_cancelled() {
                let leadership = tokio::select! {
                    leadership = election.campaign() => leadership.expect("elected"),
                    () = stop.cancelled() => break,
                };
                leaders.record(&leadership);

                // Leadership is either lost, released or dropped.
                let tenure = Duration::from_millis(40 + 90 * u64::from(nth));
                tokio::select! {
                    _ = leadership.lost() => {}
                    () = sleep(tenure) => {}
                    () = stop.cancelled() => {}
                }
                match nth % 2 {
                    0 => drop(leadership),
                    _ => drop(leadership.release().await),
                }
            }

            drop(election);
            coordinator
        }));
    }

    for _ in 0..2 {
        fixture.service.cut().await;
        sleep(fixture.service.ttl() / 6).await;
        fixture.service.heal().await;
        sleep(fixture.service.ttl() / 6).await;

        fixture.service.cut().await;
        sleep(fixture.longer_than_the_ttl()).await;
        fixture.service.heal().await;
        sleep(fixture.service.ttl() / 4).await;
    }

    stop.cancel();
    for candidate in candidates {
        let coordinator = soon("the candidate ends", candidate).await.expect("no two leaders");
        coordinator.shutdown(TEST_TIMEOUT).await.expect("nothing is held");
    }
    assert!(leaders.count() > 6, "too few leaders for a meaningful test: {}", leaders.count());
    fixture.wait_until_empty().await;
}
