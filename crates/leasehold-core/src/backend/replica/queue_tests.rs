use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use tokio::task::JoinSet;

use super::*;
use crate::backend::replica::tests::poll;
use crate::contract::backend_error::BackendErrorKind;
use crate::contract::contenders::{AttemptIds, Mode};

const X: Mode = Mode::Exclusive;

fn listed(attempt: AttemptId, position: u64, mode: Mode) -> ListedEntry {
    ListedEntry { contender: Contender { attempt, position, mode }, version: position }
}

fn snapshot(revision: u64, entries: &[ListedEntry]) -> QueueSnapshot {
    QueueSnapshot { revision, entries: entries.to_vec() }
}

fn loaded(revision: u64, entries: &[ListedEntry]) -> QueueReplica {
    let replica = QueueReplica::default();
    replica.load(0, snapshot(revision, entries));
    replica
}

fn put(version: u64, listed: ListedEntry) -> Vec<EntryChange> {
    vec![EntryChange::Put(ListedEntry { version, ..listed })]
}

fn removed(attempt: AttemptId, revision: u64) -> Vec<EntryChange> {
    vec![EntryChange::Removed { attempt, revision }]
}

fn visible_attempts(replica: &QueueReplica) -> Option<Vec<AttemptId>> {
    let mut seen = Vec::new();
    let mut visit = |contenders: &Contenders| seen = contenders.iter().map(|c| c.attempt).collect();
    let looked = poll(pin!(replica.visit_contenders(&mut visit)));
    matches!(looked, Poll::Ready(Ok(()))).then_some(seen)
}

fn revision(replica: &QueueReplica) -> u64 {
    replica.state.lock().contenders.revision()
}

fn entry(attempt: AttemptId, version: Option<u64>) -> WatchTarget {
    WatchTarget::Entry { attempt, mode: X, version }
}

fn attempts<const N: usize>() -> [AttemptId; N] {
    let ids = AttemptIds::new().unwrap();
    std::array::from_fn(|_| ids.next())
}

#[test]
fn read_waits_for_the_required_revision() {
    let [a, b] = attempts();
    let replica = QueueReplica::default();
    assert_eq!(visible_attempts(&replica), None, "the replica is not loaded");
    replica.load(0, snapshot(10, &[listed(a, 9, X)]));
    assert_eq!(visible_attempts(&replica), Some(vec![a]));
    replica.require_revision(12);
    assert_eq!(visible_attempts(&replica), None);
    let mut visit = |contenders: &Contenders| assert_eq!(contenders.len(), 2);
    let mut reading = pin!(replica.visit_contenders(&mut visit));
    assert!(poll(reading.as_mut()).is_pending());
    replica.apply(put(12, listed(b, 12, X)));
    assert!(poll(reading).is_ready());
}

#[test]
fn older_snapshot_is_served_only_after_a_server_restore() {
    let [a, b] = attempts();
    let replica = QueueReplica::default();
    replica.require_revision(20);
    replica.load(20, snapshot(10, &[listed(a, 9, X)]));
    assert_eq!(visible_attempts(&replica), Some(vec![a]), "the server lost data");
    // The listing was in flight when the session's own change was confirmed.
    replica.require_revision(12);
    replica.load(10, snapshot(11, &[listed(a, 9, X)]));
    assert_eq!(visible_attempts(&replica), None);
    replica.load(12, snapshot(12, &[listed(a, 9, X), listed(b, 12, X)]));
    assert_eq!(visible_attempts(&replica), Some(vec![a, b]));
}

#[test]
fn waiter_wakes_when_a_server_restore_removes_its_entry() {
    let [a] = attempts();
    let replica = loaded(50, &[listed(a, 50, X)]);
    replica.require_revision(50);
    let mut held = pin!(replica.changed(entry(a, Some(50))));
    assert!(poll(held.as_mut()).is_pending());
    // The session's own change is confirmed, but the watch has not reported it yet.
    replica.require_revision(52);
    let mut visit = |contenders: &Contenders| assert!(contenders.is_empty());
    let mut reading = pin!(replica.visit_contenders(&mut visit));
    assert!(poll(reading.as_mut()).is_pending());
    replica.load(replica.known_revision(), snapshot(8, &[]));
    assert!(poll(held).is_ready(), "its entry is gone");
    assert!(poll(reading).is_ready(), "there is nothing else to wait for");
}

#[test]
fn events_covered_by_the_snapshot_are_ignored() {
    let [a, b] = attempts();
    let replica = loaded(10, &[listed(a, 9, X)]);
    replica.apply(put(10, listed(b, 10, X)));
    replica.apply(removed(a, 9));
    assert_eq!(visible_attempts(&replica), Some(vec![a]));
    // An event may contain both changes. A contender returns only with a new attempt id.
    replica.apply([removed(a, 11), put(12, listed(b, 12, X))].concat());
    assert_eq!(visible_attempts(&replica), Some(vec![b]));
}

#[test]
fn entry_watch_fires_on_removal_or_new_mode_or_version() {
    let [a, b] = attempts();
    let replica = loaded(10, &[listed(a, 8, X), listed(b, 9, X)]);
    let mut mode_of_a = pin!(replica.changed(entry(a, None)));
    let mut version_of_a = pin!(replica.changed(entry(a, Some(8))));
    let mut b_is_there = pin!(replica.changed(entry(b, None)));
    for waiting in [&mut mode_of_a, &mut version_of_a, &mut b_is_there] {
        assert!(poll(waiting.as_mut()).is_pending());
    }

    replica.apply(put(11, listed(a, 8, X)));
    assert!(poll(version_of_a).is_ready());
    assert!(poll(mode_of_a.as_mut()).is_pending());

    replica.apply(put(12, listed(a, 8, Mode::Shared)));
    assert!(poll(mode_of_a).is_ready());
    assert!(poll(b_is_there.as_mut()).is_pending());

    replica.apply(removed(b, 13));
    assert!(poll(b_is_there).is_ready());
    assert!(poll(pin!(replica.changed(entry(b, None)))).is_ready(), "it is gone");
    assert!(replica.state.lock().waiters.is_empty());
}

#[test]
fn queue_watch_ignores_value_changes() {
    let [a] = attempts();
    let replica = loaded(10, &[listed(a, 9, X)]);
    let mut changed = pin!(replica.changed(WatchTarget::Queue { revision: revision(&replica) }));
    assert!(poll(changed.as_mut()).is_pending());
    replica.apply(put(11, listed(a, 9, X)));
    assert!(poll(changed.as_mut()).is_pending());
    replica.remove_entry(a);
    assert!(poll(changed.as_mut()).is_pending(), "the replica may have missed more");
    replica.load(0, snapshot(12, &[]));
    assert!(poll(changed).is_ready());
    assert_eq!(visible_attempts(&replica), Some(vec![]));
}

#[test]
fn reload_detects_changes_that_the_watch_missed() {
    let [a, b] = attempts();
    let replica = loaded(10, &[listed(a, 8, X), listed(b, 9, X)]);
    let mut a_gone = pin!(replica.changed(entry(a, None)));
    let mut b_gone = pin!(replica.changed(entry(b, None)));
    let mut queue = pin!(replica.changed(WatchTarget::Queue { revision: revision(&replica) }));
    for waiting in [&mut a_gone, &mut b_gone] {
        assert!(poll(waiting.as_mut()).is_pending());
    }
    assert!(poll(queue.as_mut()).is_pending());
    replica.load(0, snapshot(20, &[listed(a, 8, X), listed(b, 9, X)]));
    assert!(poll(queue.as_mut()).is_pending(), "nothing was missed");
    replica.load(0, snapshot(30, &[listed(b, 9, X)]));
    assert!(poll(a_gone).is_ready() && poll(queue).is_ready());
    assert!(poll(b_gone.as_mut()).is_pending());
}

/// Two removals in the same service revision, reported separately, push the local revision ahead.
#[test]
fn revision_is_not_reused_after_a_reset() {
    let [a, b, c] = attempts();
    let replica = loaded(12, &[listed(a, 8, X), listed(b, 9, X)]);
    replica.remove_entry(a);
    replica.remove_entry(b);
    let seen = revision(&replica);
    assert_eq!(seen, 14);
    replica.reset();
    let mut changed = pin!(replica.changed(WatchTarget::Queue { revision: seen }));
    assert!(poll(changed.as_mut()).is_pending());
    replica.load(0, snapshot(14, &[listed(c, 14, X)]));
    assert!(poll(changed).is_ready(), "the revision is {}", revision(&replica));
}

#[test]
fn failure_is_returned_to_waiters_until_reset() {
    let [a] = attempts();
    let replica = QueueReplica::default();
    let mut waiting = pin!(replica.changed(entry(a, None)));
    assert!(poll(waiting.as_mut()).is_pending());
    replica.fail(&BackendError::new(BackendErrorKind::PermissionDenied, "no"));
    match poll(waiting) {
        Poll::Ready(Err(error)) => assert_eq!(error.kind(), BackendErrorKind::PermissionDenied),
        other => panic!("{other:?}"),
    }
    replica.reset();
    assert!(poll(pin!(replica.changed(entry(a, None)))).is_pending());
    assert!(replica.state.lock().waiters.is_empty(), "a dropped waiter unregisters");
}

/// Waiters on several threads race with events, direct removals and snapshots. Every waiter must
/// wake and unregister.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn no_wake_up_is_lost_between_threads() {
    const WAITERS: usize = 200;
    for round in 0..20_u64 {
        let ids = AttemptIds::new().unwrap();
        let queue: Vec<ListedEntry> = (1..).map(|at| listed(ids.next(), at, X)).take(WAITERS).collect();
        let replica = Arc::new(loaded(1_000, &queue));

        let mut waiters = JoinSet::new();
        for ahead in &queue {
            let replica = replica.clone();
            let attempt = ahead.contender.attempt;
            waiters.spawn(async move {
                replica.changed(entry(attempt, None)).await.unwrap();
                assert!(replica.state.lock().contenders.get(attempt).is_none());
            });
        }

        let feeding = replica.clone();
        let feeder = tokio::spawn(async move {
            let mut revision = 1_000;
            for (gone, listed) in queue.iter().enumerate() {
                revision += 1;
                let attempt = listed.contender.attempt;
                let load = || feeding.load(0, snapshot(revision, &queue[gone + 1..]));
                match (gone as u64 + round) % 3 {
                    0 => feeding.apply(removed(attempt, revision)),
                    1 => {
                        feeding.remove_entry(attempt);
                        load();
                    }
                    _ => load(),
                }
                tokio::task::yield_now().await;
            }
        });

        waiters.join_all().await;
        feeder.await.unwrap();
        assert!(replica.state.lock().waiters.is_empty());
    }
}

#[test]
fn partial_replica_applies_predecessor_changes() {
    let [a, b, c, d, own] = attempts();
    let at = |attempt, position| listed(attempt, position, X);
    let ahead = |revision, ahead: Option<ListedEntry>| EntryChange::Predecessor { of: own, ahead, revision };
    let replica = loaded(50, &[at(d, 40), at(own, 50)]);
    let mut waiting = pin!(replica.changed(entry(d, None)));
    assert!(poll(waiting.as_mut()).is_pending());

    // Both changes apply atomically, so `own` never appears first.
    replica.apply(vec![EntryChange::Removed { attempt: d, revision: 51 }, ahead(51, Some(at(b, 20)))]);
    assert!(poll(waiting.as_mut()).is_ready());
    assert_eq!(visible_attempts(&replica).unwrap(), [b, own]);

    // Entries ahead of the reported predecessor are not affected.
    replica.apply(vec![ahead(52, Some(at(c, 30)))]);
    assert_eq!(visible_attempts(&replica).unwrap(), [b, c, own]);
    replica.apply(vec![ahead(53, Some(at(b, 20)))]);
    assert_eq!(visible_attempts(&replica).unwrap(), [b, own], "the entry in between is removed");

    replica.apply(vec![
        ahead(50, None),
        EntryChange::Predecessor { of: a, ahead: Some(at(c, 30)), revision: 54 },
    ]);
    assert_eq!(
        visible_attempts(&replica).unwrap(),
        [b, own],
        "stale changes and changes for unknown entries are ignored"
    );

    replica.apply(vec![ahead(55, None)]);
    assert_eq!(visible_attempts(&replica).unwrap(), [own]);
}

#[test]
fn predecessor_event_does_not_roll_back_the_entry_version() {
    let [first, own] = attempts();
    let replica = loaded(20, &[listed(first, 10, X), listed(own, 20, X)]);
    replica.apply(put(25, listed(first, 10, X)));
    let predecessor = Some(listed(first, 10, X));
    replica.apply(vec![EntryChange::Predecessor { of: own, ahead: predecessor, revision: 26 }]);
    assert!(poll(pin!(replica.changed(entry(first, Some(25))))).is_pending());
}

#[test]
fn queue_length_mismatch_blocks_reads_until_a_reload() {
    for (reply_first, len) in [(true, 1), (true, 2), (false, 1), (false, 2)] {
        let [missed, own] = attempts();
        let replica = loaded(10, &[]);
        for is_reply in [reply_first, !reply_first] {
            match is_reply {
                true => replica.require_len(12, len),
                false => replica.apply(put(12, listed(own, 12, X))),
            }
        }
        assert_eq!(visible_attempts(&replica), (len == 1).then(|| vec![own]));
        assert_eq!(poll(pin!(replica.wait_incomplete())).is_ready(), len == 2);
        replica.load(0, snapshot(12, &[listed(missed, 11, X), listed(own, 12, X)]));
        assert_eq!(visible_attempts(&replica).unwrap(), [missed, own]);
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_snapshot_refreshes_a_stale_replica() {
    let [a] = attempts();
    let max_age = Duration::from_secs(5);
    let replica = loaded(10, &[listed(a, 9, X)]);
    tokio::time::advance(max_age).await;
    replica.limit_age(max_age);
    assert_eq!(visible_attempts(&replica), Some(vec![a]));
    tokio::time::advance(max_age).await;
    replica.apply(removed(a, 11));
    replica.limit_age(max_age);
    assert_eq!(visible_attempts(&replica), None);
    replica.load(10, snapshot(10, &[listed(a, 9, X)]));
    replica.limit_age(max_age);
    assert_eq!(visible_attempts(&replica), Some(vec![a]));
}
