//! Cases for the values that leaders publish.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use leasehold_core::election::LeaderStream;
use leasehold_core::{Coordinator, ErrorKind, LossReason};
use tokio::time::sleep;

use super::helpers::*;
use crate::fixture::{Fixture, assert_fails, joined, soon, spawn};
use crate::polls::{poll_counts, poll_times};

async fn value(coordinator: &Coordinator) -> Vec<u8> {
    let leader = soon("an answer", election(coordinator).leader()).await.expect("answered");
    leader.expect("a leader exists").value().to_vec()
}

pub(super) async fn set_value_keeps_leadership_and_token(fixture: Fixture) {
    let fixture = fixture.with_session_kills();
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;
    let leads = become_leader(&coordinator, "").await;
    let next = spawn_campaign(&other, "next");
    wait_for_candidates(&fixture.observer().await, 2).await;

    let token = leads.fencing_token();
    let mut stream = election(&other).watch().expect("a valid name");
    assert_eq!(next_value(&mut stream).await, b"");

    for value in [&b"plain"[..], b"", b"\0\xff&value=x=\n%", &[b'x'; 10_000]] {
        leads.set_value(value.to_vec()).await.expect("published");
        let leader = election(&coordinator).leader().await.expect("answered").expect("a leader exists");
        assert_eq!((&leader.value()[..], leader.fencing_token()), (value, token));
        assert_eq!(next_value(&mut stream).await, value);
    }
    assert!(leads.is_held() && !next.is_finished());
    assert_eq!(leads.fencing_token(), token);

    let held = leads.held();
    leads.release().await.expect("released");
    assert_eq!(held.lost().await, LossReason::Released);

    let next = wait_until_elected(next).await;
    fixture.expire(&other).await;
    soon("the loss is reported", next.lost()).await;
    assert_fails(next.set_value("x").await, ErrorKind::Lost);
    drop(next);
    fixture.wait_until_empty().await;
}

async fn next_value(stream: &mut LeaderStream) -> Vec<u8> {
    next(stream).await.expect("a leader exists").value().to_vec()
}

pub(super) async fn values_are_published_in_order(fixture: Fixture) {
    const MANY: usize = 40;
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;
    let leads = become_leader(&coordinator, "0").await;

    let mut stream = election(&other).watch().expect("a valid name");
    let watching = spawn(async move {
        let mut seen = Vec::new();
        while seen.last() != Some(&MANY) {
            let leader = stream.next().await.expect("the stream is still open").expect("a leader exists");
            seen.push(String::from_utf8_lossy(leader.value()).parse::<usize>().expect("a number"));
        }
        seen
    });

    // `join_all` first polls the futures in this order.
    let all = join_all((1..=MANY).map(|nth| leads.set_value(nth.to_string())));
    for outcome in soon("all are published", all).await {
        outcome.expect("published");
    }

    assert_eq!(value(&coordinator).await, MANY.to_string().as_bytes());
    let seen = joined("the last is seen", watching).await;
    assert!(seen.is_sorted_by(|a, b| a < b), "the values arrive in order: {seen:?}");

    leads.release().await.expect("released");
    fixture.wait_until_empty().await;
}

pub(super) async fn set_value_tolerates_disconnects_and_lost_replies(fixture: Fixture) {
    let fixture = fixture.with_disconnects();
    let coordinator = fixture.coordinator().await;
    let other = fixture.direct_coordinator().await;
    let leads = Arc::new(become_leader(&coordinator, "first").await);
    let set_value = |value: &'static str| {
        let leads = leads.clone();
        spawn(async move { leads.set_value(value).await })
    };

    fixture.service.cut().await;
    let second = set_value("second");
    sleep(fixture.service.ttl() / 8).await;
    assert!(!second.is_finished());
    fixture.service.heal().await;
    joined("the value is published", second).await.expect("published");
    assert_eq!(value(&other).await, b"second");

    fixture.service.cut_replies().await;
    let third = set_value("third");
    sleep(fixture.service.ttl() / 8).await;
    assert!(!third.is_finished());
    fixture.service.heal().await;
    joined("the value is confirmed", third).await.expect("published");
    assert_eq!(value(&other).await, b"third");

    assert!(leads.is_held());
    drop(leads);
    fixture.wait_until_empty().await;
}

pub(super) async fn a_pending_set_value_does_not_block_release(fixture: Fixture) {
    let fixture = fixture.with_disconnects();
    let coordinator = fixture.coordinator().await;
    let other = fixture.direct_coordinator().await;
    let leads = become_leader(&coordinator, "first").await;
    fixture.service.cut().await;
    let poll_interval = Duration::from_millis(20);
    assert!(poll_times(leads.set_value("unheard"), 3, poll_interval).await.is_none(), "no reply");
    let held = leads.held();
    let begun = std::time::Instant::now();
    let error = soon("an answer", leads.release()).await.expect_err("no reply");
    assert_eq!(error.kind(), ErrorKind::Indeterminate, "{error}");
    let took = begun.elapsed();
    assert!(took < fixture.service.ttl() * 4, "releasing ends by the request timeout, not the TTL: {took:?}");
    assert_eq!(held.lost().await, LossReason::Released);
    fixture.service.heal().await;
    become_leader(&other, "next").await.release().await.expect("released");
    fixture.wait_until_empty().await;
}

pub(super) async fn set_value_and_release_can_be_dropped_at_every_poll(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;
    let poll_interval = Duration::from_micros(150);

    let leads = become_leader(&coordinator, "start").await;
    for polls in poll_counts() {
        let before = value(&coordinator).await;
        let dropped = format!("dropped at {polls}");
        let done = poll_times(leads.set_value(dropped.clone()), polls, poll_interval).await;
        let now = value(&coordinator).await;
        assert!(now == before || now == dropped.as_bytes(), "{:?}", String::from_utf8_lossy(&now));

        // A polled call continues, but never overwrites a later value.
        let later = format!("after {polls}");
        leads.set_value(later.clone()).await.expect("published");
        assert_eq!(value(&coordinator).await, later.as_bytes());
        if let Some(done) = done {
            done.expect("published");
            break;
        }
    }

    // After a single poll, the value is published in the background. A call that completes
    // in its first poll does not show this, so retry then.
    let mut stream = election(&other).watch().expect("a valid name");
    let mut unwatched = String::from("unwatched");
    while let Some(done) = poll_times(leads.set_value(unwatched.clone()), 1, poll_interval).await {
        done.expect("published");
        unwatched.push('!');
    }
    wait_for_leader(&mut stream, Some(&unwatched)).await;
    drop(stream);
    leads.release().await.expect("released");

    for polls in poll_counts() {
        let leads = become_leader(&coordinator, "releases").await;
        // Dropping the unpolled future drops the guard.
        let released = poll_times(leads.release(), polls, poll_interval).await;
        become_leader(&other, "next").await.release().await.expect("released");
        if let Some(released) = released {
            released.expect("released");
            break;
        }
    }
    fixture.wait_until_empty().await;
}
