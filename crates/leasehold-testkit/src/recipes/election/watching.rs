//! Cases for watching the leader.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use leasehold_core::election::Candidate;
use leasehold_core::{Coordinator, ErrorKind, FencingToken};
use tokio::time::sleep;

use super::helpers::*;
use crate::fixture::{Fixture, TEST_TIMEOUT, assert_fails, joined, soon, spawn};
use crate::polls::poll_times;

pub(super) async fn an_election_without_candidates_has_no_leader(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;
    assert!(election(&coordinator).leader().await.expect("answered").is_none());
    assert!(election(&coordinator).candidates().await.expect("answered").is_empty());

    let mut stream = election(&coordinator).watch().expect("a valid name");
    assert!(next(&mut stream).await.is_none(), "the first state has no leader");
    let quiet = tokio::time::timeout(fixture.service.ttl() / 8, stream.next()).await;
    assert!(quiet.is_err(), "nothing has changed: {quiet:?}");
    fixture.wait_until_empty().await;

    let leads = become_leader(&other, "somebody").await;
    let seen = next(&mut stream).await.expect("a leader exists");
    assert_eq!((&seen.value()[..], seen.fencing_token()), (&b"somebody"[..], leads.fencing_token()));
    assert_eq!(election(&other).leader().await.expect("answered"), Some(seen));

    leads.release().await.expect("released");
    assert!(next(&mut stream).await.is_none());
    assert!(election(&other).leader().await.expect("answered").is_none());
    drop(stream);
    fixture.wait_until_empty().await;
}

pub(super) async fn watchers_see_the_latest_value_after_a_burst_of_changes(fixture: Fixture) {
    const BURST: usize = 30;
    let coordinator = fixture.coordinator().await;
    let watcher = fixture.coordinator().await;
    let mut lazy = election(&watcher).watch().expect("a valid name");
    let mut eager = election(&watcher).watch().expect("a valid name");

    let following = spawn(async move {
        let mut tokens: Vec<FencingToken> = Vec::new();
        let mut last = None;
        while last.as_deref() != Some(&b"newest"[..]) {
            let leader = eager.next().await.expect("the stream is still open");
            tokens.extend(leader.as_ref().map(Candidate::fencing_token));
            last = leader.map(|leader| leader.value().to_vec());
        }
        tokens
    });

    let mut last = None;
    for nth in 0..BURST {
        let leads = become_leader(&coordinator, "one of many").await;
        leads.set_value(format!("value {nth}")).await.expect("published");
        if nth + 1 == BURST {
            leads.set_value("newest").await.expect("published");
            last = Some(leads);
        } else if nth % 2 == 0 {
            leads.release().await.expect("released");
        }
    }

    let tokens = joined("the newest is seen", following).await;
    assert!(tokens.is_sorted(), "no earlier leader reappears: {tokens:?}");
    let seen = wait_for_leader(&mut lazy, Some("newest")).await;
    let leads = last.expect("the last candidate leads");
    assert_eq!(seen.map(|leader| leader.fencing_token()), Some(leads.fencing_token()));

    // Dropping the future doesn't lose the state: the next call returns it.
    leads.set_value("one more").await.expect("published");
    let mut polls = 0;
    let seen = loop {
        polls += 1;
        if let Some(seen) = poll_times(lazy.next(), polls, fixture.service.ttl() / 100).await {
            break seen.expect("the stream is still open");
        }
    };
    assert_eq!(seen.expect("a leader exists").value(), "one more");

    leads.release().await.expect("released");
    fixture.wait_until_empty().await;
}

pub(super) async fn watchers_survive_compaction(fixture: Fixture) {
    let fixture = fixture.with_disconnects();
    let watcher = fixture.coordinator().await;
    let leader = fixture.direct_coordinator().await;
    let session = watcher.status().borrow().session.clone();
    let mut stream = election(&watcher).watch().expect("a valid name");
    assert!(next(&mut stream).await.is_none());

    // Compact first with a connected watch, then with a watch that is cut off and lags behind.
    become_leader(&leader, "gone").await.release().await.expect("released");
    fixture.service.compact().await;
    let mut leads = become_leader(&leader, "first").await;
    wait_for_leader(&mut stream, Some("first")).await;

    let waits = spawn_campaign(&watcher, "waits");
    wait_for_candidates(&fixture.observer().await, 2).await;

    fixture.service.cut().await;
    for value in ["a", "b", "newest"] {
        leads.set_value(value).await.expect("published");
        fixture.service.compact().await;
    }
    fixture.service.heal().await;
    wait_for_leader(&mut stream, Some("newest")).await;
    assert!(!waits.is_finished());

    // Repeat, with the leader changing during the partition.
    waits.abort();
    wait_for_candidates(&fixture.observer().await, 1).await;
    fixture.service.cut().await;
    leads.release().await.expect("released");
    leads = become_leader(&leader, "another").await;
    fixture.service.compact().await;
    fixture.service.heal().await;

    let seen = wait_for_leader(&mut stream, Some("another")).await.expect("a leader exists");
    assert_eq!(seen.fencing_token(), leads.fencing_token());
    assert_eq!(watcher.status().borrow().session, session, "on one session");

    leads.release().await.expect("released");
    wait_for_leader(&mut stream, None).await;
    drop(stream);
    fixture.wait_until_empty().await;
}

pub(super) async fn watchers_survive_session_expiry(fixture: Fixture) {
    let fixture = fixture.with_expiry();
    let watcher = fixture.coordinator().await;
    let leader = fixture.direct_coordinator().await;
    let mut stream = election(&watcher).watch().expect("a valid name");
    assert!(next(&mut stream).await.is_none());

    fixture.expire(&watcher).await;
    let leads = become_leader(&leader, "first").await;
    wait_for_leader(&mut stream, Some("first")).await;

    // Disconnect for longer than the TTL.
    let mut status = watcher.status();
    fixture.service.cut().await;
    soon("lost", status.wait_for(|s| s.session.is_none())).await.expect("reported");
    leads.set_value("second").await.expect("published");
    fixture.service.heal().await;
    wait_for_leader(&mut stream, Some("second")).await;

    // End the leader's session. There is no leader until the coordinator campaigns again.
    fixture.expire(&leader).await;
    wait_for_leader(&mut stream, None).await;
    drop(leads);
    let leads = become_leader(&leader, "third").await;
    wait_for_leader(&mut stream, Some("third")).await;

    leads.release().await.expect("released");
    drop(stream);
    fixture.wait_until_empty().await;
}

pub(super) async fn watchers_survive_a_server_restart(fixture: Fixture) {
    let fixture = fixture.with_disconnects();
    let watcher = fixture.coordinator().await;
    let leader = fixture.coordinator().await;
    let mut stream = election(&watcher).watch().expect("a valid name");
    let leads = become_leader(&leader, "before").await;
    wait_for_leader(&mut stream, Some("before")).await;

    fixture.service.restart().await;
    // The restart may end the leadership, but not the stream.
    drop(leads);
    let leads = become_leader(&leader, "after").await;
    wait_for_leader(&mut stream, Some("after")).await;

    drop(leads);
    wait_for_leader(&mut stream, None).await;
    for coordinator in [watcher, leader] {
        coordinator.shutdown(TEST_TIMEOUT).await.expect("nothing is held");
    }
    drop(stream);
    fixture.wait_until_empty().await;
}

pub(super) async fn a_release_during_a_network_partition_is_not_missed(fixture: Fixture) {
    let fixture = fixture.with_disconnects();
    let cut_off = fixture.coordinator().await;
    let leader = fixture.direct_coordinator().await;
    let session = cut_off.status().borrow().session.clone();
    let mut stream = election(&cut_off).watch().expect("a valid name");
    let leaders = LeaderHistory::default();

    for _ in 0..3 {
        let leads = become_leader(&leader, "goes").await;
        leaders.record(&leads);
        wait_for_leader(&mut stream, Some("goes")).await;
        let next = spawn_campaign(&cut_off, "next");
        wait_for_candidates(&fixture.observer().await, 2).await;

        fixture.service.cut().await;
        leads.release().await.expect("released");
        fixture.service.heal().await;

        let next = wait_until_elected(next).await;
        leaders.record(&next);
        wait_for_leader(&mut stream, Some("next")).await;
        next.release().await.expect("released");
        wait_for_leader(&mut stream, None).await;
    }

    assert_eq!(cut_off.status().borrow().session, session, "the outage is shorter than the TTL");
    drop(stream);
    fixture.wait_until_empty().await;
}

pub(super) async fn reads_tolerate_candidates_leaving_concurrently(fixture: Fixture) {
    const MIN_ROUNDS: usize = 60;
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;
    let reader = fixture.coordinator().await;

    let seen = Arc::new(AtomicBool::new(false));
    let done = Arc::new(AtomicBool::new(false));
    let reading = spawn({
        let election = election(&reader);
        let seen = seen.clone();
        let done = done.clone();
        async move {
            let mut tokens = Vec::new();
            while !done.load(Ordering::SeqCst) {
                let leader = election.leader().await.expect("a departed candidate is not an error");
                seen.fetch_or(leader.is_some(), Ordering::SeqCst);
                tokens.extend(leader.map(|leader| leader.fencing_token()));
                let candidates = election.candidates().await.expect("a departed candidate is not an error");
                let order: Vec<_> = candidates.iter().map(|c| c.fencing_token()).collect();
                assert!(order.is_sorted(), "{order:?}");
            }
            tokens
        }
    });

    let come_and_go = async |coordinator: &Coordinator| {
        let mut rounds = 0;
        while rounds < MIN_ROUNDS || !(seen.load(Ordering::SeqCst) || reading.is_finished()) {
            rounds += 1;
            let leading = become_leader(coordinator, "comes and goes").await;
            // Let the reader run, even if the backend never yields.
            tokio::task::yield_now().await;
            leading.release().await.expect("released");
        }
    };
    tokio::join!(come_and_go(&coordinator), come_and_go(&other));

    done.store(true, Ordering::SeqCst);
    let tokens = joined("the reader ends", reading).await;
    assert!(tokens.is_sorted(), "no earlier leader reappears: {tokens:?}");
    assert!(!tokens.is_empty(), "nothing was seen");
    assert!(election(&reader).leader().await.is_ok());
    fixture.wait_until_empty().await;
}

pub(super) async fn the_leader_stream_ends_on_shutdown(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let mut stream = election(&coordinator).watch().expect("a valid name");
    assert!(next(&mut stream).await.is_none());
    let mut unread = election(&coordinator).watch().expect("a valid name");

    // The stream keeps the session alive.
    let mut status = coordinator.status();
    let handle = coordinator.clone();
    drop(coordinator);
    let waiting = spawn(async move { (stream.next().await, stream) });
    sleep(fixture.service.ttl() / 8).await;
    assert!(status.borrow_and_update().is_healthy() && !waiting.is_finished());

    handle.shutdown(TEST_TIMEOUT).await.expect("nothing is held");
    let (end, mut stream) = joined("the stream ends", waiting).await;
    assert!(end.is_none() && stream.next().await.is_none(), "the stream stays ended");
    soon("an unread stream ends", async { while unread.next().await.is_some() {} }).await;

    let mut late = handle.election(NAME).watch().expect("a valid name");
    assert!(soon("a stream created after the shutdown ends", late.next()).await.is_none());
    assert_fails(handle.election(NAME).leader().await, ErrorKind::Closed);
    fixture.wait_until_empty().await;
}
