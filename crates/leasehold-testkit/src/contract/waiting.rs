//! Cases for `wait`: every change is reported, and only to the interested waiters.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use futures::future::{join, join_all, select};
use leasehold_core::backend::{
    AttemptId, Contender, Contenders, Mode, QueueScope, WatchTarget, WithdrawOutcome,
};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::queue_client::*;

pub(super) async fn wait_reports_deleted_entries(fixture: Fixture) {
    let client = fixture.client().await;
    let other = fixture.client().await;
    let mine = client.enqueue_new().await;
    let theirs = other.enqueue_new().await;
    for (attempt, leaver) in [(theirs, &other), (mine, &client)] {
        client.wait_for_entry(attempt, "the entry exists", |mode| mode.is_some()).await;
        let wait = client.wait_until_deleted(attempt);
        futures::join!(wait, async {
            sleep(QUIET_PERIOD / 5).await;
            leaver.withdraw(attempt).await;
        });
        assert!(client.contenders().await.get(attempt).is_none(), "a reported change is visible");
    }
}

pub(super) async fn wait_reports_mode_and_version_changes(fixture: Fixture) {
    let client = fixture.client().await;
    let other = fixture.client().await;
    let theirs = other.enqueue_new().await;
    client.wait_for_entry(theirs, "the entry exists", |mode| mode.is_some()).await;

    futures::join!(
        client.wait_for_entry(theirs, "its mode changes", |mode| mode == Some(Mode::Shared)),
        other.update_entry(theirs, Mode::Shared, "a reader now")
    );

    let mut seen = client.entry(theirs).await;
    for value in ["one", "two", "two"] {
        let before = seen.version;
        let follow = soon("the version changes", async {
            while seen.version == before {
                let version = Some(seen.version);
                client.changed(WatchTarget::Entry { attempt: theirs, mode: seen.mode, version }).await;
                seen = client.entry(theirs).await;
            }
        });

        let (version, ()) = futures::join!(other.update_entry(theirs, Mode::Shared, value), follow);
        assert!(seen.version > before);
        assert_eq!((seen.version, &seen.value[..]), (version, value.as_bytes()));
    }
}

pub(super) async fn wait_returns_if_the_target_has_already_changed(fixture: Fixture) {
    let client = fixture.client().await;
    let other = fixture.client().await;
    let gone = new_attempt();
    let there = new_attempt();
    let revision = client.contenders().await.revision();

    other.enqueue_exclusive(gone).await;
    let order = other.enqueue_exclusive(there).await;
    let version = other.entry(there).await.version;
    other.withdraw(gone).await;
    other.update_entry(there, Mode::Exclusive, "new").await;
    assert!(order > 0);

    let attempt = there;
    let mode = Mode::Exclusive;
    client.changed(deletion_of(gone)).await;
    client.changed(deletion_of(new_attempt())).await;
    client.changed(WatchTarget::Entry { attempt, mode: Mode::Shared, version: None }).await;
    client.changed(WatchTarget::Entry { attempt, mode, version: Some(version) }).await;
    client.changed(WatchTarget::Queue { revision }).await;
}

pub(super) async fn wait_does_not_miss_changes_during_watch_setup(fixture: Fixture) {
    let client = fixture.client().await;
    let other = fixture.client().await;

    for round in 0..100_u32 {
        let theirs = other.enqueue_new().await;
        client.wait_for_entry(theirs, "the entry exists", |mode| mode.is_some()).await;

        // Vary the pause, so that the withdrawal lands before, during and after the watch setup.
        let pause = std::time::Duration::from_micros(u64::from(round % 20) * 100);
        futures::join!(client.wait_until_deleted(theirs), async {
            sleep(pause).await;
            other.withdraw(theirs).await;
        });

        let next = new_attempt();
        let expected = [next];
        futures::join!(client.wait_for_attempts("the new entry appears", &expected), async {
            sleep(pause).await;
            other.enqueue_exclusive(next).await;
        });

        other.withdraw(next).await;
        client.wait_until_deleted(next).await;
    }
}

pub(super) async fn a_change_wakes_only_interested_waiters(fixture: Fixture) {
    const WAITERS: usize = 50;
    let client = fixture.client().await;
    let attempts: Vec<_> = (0..=WAITERS).map(|_| new_attempt()).collect();
    for attempt in &attempts {
        client.enqueue_exclusive(*attempt).await;
    }

    let woken = Arc::new(AtomicUsize::new(0));
    let mut waiters = JoinSet::new();
    for predecessor in attempts[..WAITERS].iter().copied() {
        let client = client.clone();
        let woken = Arc::clone(&woken);
        waiters.spawn(async move {
            while client.contenders().await.get(predecessor).is_some() {
                client
                    .queue
                    .wait(QueueScope::Whole, deletion_of(predecessor))
                    .await
                    .expect("the wait succeeds");
                woken.fetch_add(1, Ordering::SeqCst);
            }
        });
    }

    sleep(QUIET_PERIOD * 2).await;
    assert_eq!(waiters.len(), WAITERS, "all waiters are still waiting");
    woken.store(0, Ordering::SeqCst);

    for (withdrawn, place) in [0, WAITERS / 2, WAITERS - 1].into_iter().enumerate() {
        assert_eq!(client.withdraw(attempts[place]).await, leasehold_core::backend::WithdrawOutcome::Removed);
        soon("its waiter leaves", waiters.join_next()).await.expect("a waiter").expect("no panic");
        sleep(QUIET_PERIOD).await;
        assert_eq!(woken.load(Ordering::SeqCst), withdrawn + 1, "each change wakes a single waiter");
        assert!(waiters.try_join_next().is_none());
    }

    waiters.shutdown().await;
}

pub(super) async fn a_queue_watcher_is_woken_by_enqueues_withdrawals_and_mode_changes(fixture: Fixture) {
    let client = fixture.client().await;
    let other = fixture.client().await;
    let mine = new_attempt();
    let theirs = new_attempt();
    client.enqueue_exclusive(mine).await;
    client.wait_for_attempts("the own entry is visible", &[mine]).await;

    let alone = [mine];
    let both = [mine, theirs];
    futures::join!(client.wait_for_attempts("the new entry appears", &both), other.enqueue_exclusive(theirs));

    let is_shared = |seen: &Contenders| seen.get(theirs).is_some_and(|entry| entry.mode == Mode::Shared);
    let mode_changed = client.wait_for_queue("the mode changes", is_shared);
    futures::join!(mode_changed, other.update_entry(theirs, Mode::Shared, "v"));

    futures::join!(client.wait_for_attempts("the entry disappears", &alone), other.withdraw(theirs));
    futures::join!(client.wait_for_attempts("the queue is empty", &[]), client.withdraw(mine));

    // Adding and removing an entry between two reads also counts as a change.
    let revision = client.contenders().await.revision();
    let again = client.enqueue_new().await;
    client.withdraw(again).await;
    client.changed(WatchTarget::Queue { revision }).await;
}

pub(super) async fn deleting_an_entry_wakes_all_its_waiters(fixture: Fixture) {
    let a = fixture.client().await;
    let b = fixture.client().await;
    let other = fixture.client().await;
    let theirs = other.enqueue_new().await;
    for client in [&a, &b] {
        client.wait_for_entry(theirs, "the entry exists", |mode| mode.is_some()).await;
    }
    let waits = [&a, &b].into_iter().cycle().take(20).map(|client| client.wait_until_deleted(theirs));
    futures::join!(join_all(waits), async {
        sleep(QUIET_PERIOD / 2).await;
        other.withdraw(theirs).await;
    });
}

pub(super) async fn a_dropped_wait_does_not_affect_other_waits(fixture: Fixture) {
    let client = fixture.client().await;
    let other = fixture.client().await;
    for _ in 0..10 {
        let theirs = other.enqueue_new().await;
        client.wait_for_entry(theirs, "the entry exists", |mode| mode.is_some()).await;
        let stays = client.wait_until_deleted(theirs);
        futures::join!(stays, async {
            let dropped = timeout(QUIET_PERIOD / 10, client.wait_until_deleted(theirs)).await;
            assert!(dropped.is_err(), "nothing has changed yet");
            other.withdraw(theirs).await;
        });
        // Also drop and restart the only wait on the queue.
        let next = other.enqueue_new().await;
        client.wait_for_entry(next, "the entry exists", |mode| mode.is_some()).await;
        assert!(timeout(QUIET_PERIOD / 50, client.wait_until_deleted(next)).await.is_err());
        futures::join!(client.wait_until_deleted(next), other.withdraw(next));
    }
}

/// Uses a long queue in which some entries are withdrawn before they reach the head.
pub(super) async fn waiters_reach_the_head_of_the_queue_in_order(fixture: Fixture) {
    const CLIENTS: usize = 14;
    let mut waiters = Vec::new();
    for _ in 0..CLIENTS {
        let client = fixture.client().await;
        let attempt = new_attempt();
        client.enqueue_exclusive(attempt).await;
        waiters.push((client, attempt));
    }

    let firsts = Mutex::new(Vec::new());
    let wait = async |client: &QueueClient, attempt: AttemptId| loop {
        let mut seen = None;
        let visit = &mut |queue: &Contenders| {
            let ahead = queue.ahead_of(attempt).next();
            seen = queue.get(attempt).map(|_| ahead);
        };
        client.queue.view(QueueScope::Own(attempt), visit).await.expect("the read succeeds");

        match seen {
            None => return,
            Some(None) => {
                firsts.lock().expect("no panic").push(attempt);
                assert_eq!(client.entries().await.first().map(|first| first.attempt), Some(attempt));
                assert_eq!(client.withdraw(attempt).await, WithdrawOutcome::Removed);
                return;
            }
            Some(Some(Contender { attempt: ahead, mode, .. })) => {
                let ahead = WatchTarget::Entry { attempt: ahead, mode, version: None };
                let own = WatchTarget::Entry { attempt, mode: Mode::Exclusive, version: None };
                let [ahead, own] =
                    [ahead, own].map(|target| client.queue.wait(QueueScope::Own(attempt), target));
                select(ahead, own).await.factor_first().0.expect("the wait succeeds");
            }
        }
    };

    let (first, others) = waiters.split_first().expect("some");
    let waiting = join_all(others.iter().map(|(client, attempt)| wait(client, *attempt)));
    let leaving = async {
        for gone in [1, 4, 9, CLIENTS - 1] {
            sleep(QUIET_PERIOD / 5).await;
            // Entry 4 is withdrawn by another session, the rest by their owners.
            let by = if gone == 4 { &first.0 } else { &waiters[gone].0 };
            assert_eq!(by.withdraw(waiters[gone].1).await, WithdrawOutcome::Removed);
        }
        assert!(firsts.lock().expect("no panic").is_empty(), "no waiter passes the first entry");
        wait(&first.0, first.1).await;
    };
    soon("every waiter reaches the head or sees its withdrawal", join(waiting, leaving)).await;

    let stayed = waiters.iter().enumerate().filter(|(client, _)| ![1, 4, 9, CLIENTS - 1].contains(client));
    let stayed: Vec<_> = stayed.map(|(_, (_, attempt))| *attempt).collect();
    assert_eq!(firsts.into_inner().expect("no panic"), stayed);
}
