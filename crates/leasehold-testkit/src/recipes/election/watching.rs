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
    let node = fixture.node().await;
    let other = fixture.node().await;
    assert!(election(&node).leader().await.expect("answered").is_none());
    assert!(election(&node).candidates().await.expect("answered").is_empty());

    let mut stream = election(&node).watch().expect("a valid name");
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

pub(super) async fn the_newest_of_a_burst_is_delivered(fixture: Fixture) {
    const BURST: usize = 30;
    let node = fixture.node().await;
    let watcher = fixture.node().await;
    let mut lazy = election(&watcher).watch().expect("a valid name");
    let mut eager = election(&watcher).watch().expect("a valid name");

    let following = spawn(async move {
        let mut tokens: Vec<FencingToken> = Vec::new();
        let mut last = None;
        while last.as_deref() != Some(&b"newest"[..]) {
            let leader = eager.next().await.expect("the stream goes on");
            tokens.extend(leader.as_ref().map(Candidate::fencing_token));
            last = leader.map(|leader| leader.value().to_vec());
        }
        tokens
    });

    let mut last = None;
    for nth in 0..BURST {
        let leads = become_leader(&node, "one of many").await;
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
            break seen.expect("the stream goes on");
        }
    };
    assert_eq!(seen.expect("a leader exists").value(), "one more");

    leads.release().await.expect("released");
    fixture.wait_until_empty().await;
}

pub(super) async fn watchers_tolerate_a_compaction(fixture: Fixture) {
    let fixture = fixture.with_cuts();
    let watcher = fixture.node().await;
    let leader = fixture.direct_node().await;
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

pub(super) async fn watchers_tolerate_the_loss_of_their_session(fixture: Fixture) {
    let fixture = fixture.with_expiry();
    let watcher = fixture.node().await;
    let leader = fixture.direct_node().await;
    let mut stream = election(&watcher).watch().expect("a valid name");
    assert!(next(&mut stream).await.is_none());

    fixture.expire(&watcher).await;
    let leads = become_leader(&leader, "first").await;
    wait_for_leader(&mut stream, Some("first")).await;

    // Cut for longer than the TTL.
    let mut status = watcher.status();
    fixture.service.cut().await;
    soon("lost", status.wait_for(|s| s.session.is_none())).await.expect("reported");
    leads.set_value("second").await.expect("published");
    fixture.service.heal().await;
    wait_for_leader(&mut stream, Some("second")).await;

    // End the leader's session. There is no leader until the node campaigns again.
    fixture.expire(&leader).await;
    wait_for_leader(&mut stream, None).await;
    drop(leads);
    let leads = become_leader(&leader, "third").await;
    wait_for_leader(&mut stream, Some("third")).await;

    leads.release().await.expect("released");
    drop(stream);
    fixture.wait_until_empty().await;
}

pub(super) async fn watchers_tolerate_a_restart_of_the_service(fixture: Fixture) {
    let fixture = fixture.with_cuts();
    let watcher = fixture.node().await;
    let leader = fixture.node().await;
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
    for node in [watcher, leader] {
        node.shutdown(TEST_TIMEOUT).await.expect("nothing is held");
    }
    drop(stream);
    fixture.wait_until_empty().await;
}

pub(super) async fn a_release_during_a_cut_is_not_missed(fixture: Fixture) {
    let fixture = fixture.with_cuts();
    let cut_off = fixture.node().await;
    let leader = fixture.direct_node().await;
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

    assert_eq!(cut_off.status().borrow().session, session, "the cut is shorter than the TTL");
    drop(stream);
    fixture.wait_until_empty().await;
}

pub(super) async fn candidates_that_vanish_while_they_are_read(fixture: Fixture) {
    const LEAST_ROUNDS: usize = 60;
    let node = fixture.node().await;
    let other = fixture.node().await;
    let reader = fixture.node().await;

    let seen = Arc::new(AtomicBool::new(false));
    let done = Arc::new(AtomicBool::new(false));
    let reading = spawn({
        let election = election(&reader);
        let seen = seen.clone();
        let done = done.clone();
        async move {
            let mut tokens = Vec::new();
            while !done.load(Ordering::SeqCst) {
                let leader = election.leader().await.expect("a vanished candidate is no error");
                seen.fetch_or(leader.is_some(), Ordering::SeqCst);
                tokens.extend(leader.map(|leader| leader.fencing_token()));
                let candidates = election.candidates().await.expect("a vanished candidate is no error");
                let order: Vec<_> = candidates.iter().map(|c| c.fencing_token()).collect();
                assert!(order.is_sorted(), "{order:?}");
            }
            tokens
        }
    });

    let come_and_go = async |node: &Coordinator| {
        let mut rounds = 0;
        while rounds < LEAST_ROUNDS || !(seen.load(Ordering::SeqCst) || reading.is_finished()) {
            rounds += 1;
            let leading = become_leader(node, "comes and goes").await;
            // Let the reader run, even if the backend never yields.
            tokio::task::yield_now().await;
            leading.release().await.expect("released");
        }
    };
    tokio::join!(come_and_go(&node), come_and_go(&other));

    done.store(true, Ordering::SeqCst);
    let tokens = joined("the reader ends", reading).await;
    assert!(tokens.is_sorted(), "no earlier leader reappears: {tokens:?}");
    assert!(!tokens.is_empty(), "nothing was seen");
    assert!(election(&reader).leader().await.is_ok());
    fixture.wait_until_empty().await;
}

pub(super) async fn a_stream_ends_with_its_coordinator(fixture: Fixture) {
    let node = fixture.node().await;
    let mut stream = election(&node).watch().expect("a valid name");
    assert!(next(&mut stream).await.is_none());
    let mut unread = election(&node).watch().expect("a valid name");

    // The stream keeps the session alive.
    let mut status = node.status();
    let handle = node.clone();
    drop(node);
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
