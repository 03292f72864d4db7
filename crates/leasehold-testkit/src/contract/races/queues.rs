//! Races between the sessions that share a queue.

use std::cell::Cell;

use futures::future::{join, join_all};
use leasehold_core::backend::{
    AttemptId, BackendErrorKind, Contender, Contenders, EnqueueOutcome, EnqueueStatus, Mode, NewEntry,
    QueueScope, UpdateEntry, UpdateEntryOutcome, WaitOutcome, WithdrawOutcome,
};
use tokio::task::yield_now;
use tokio::time::timeout;

use super::{PERMIT, competitors, rounds, stagger, while_stalled};
use crate::contract::queue_client::*;

/// The most reads that a session makes while it waits for a competitor to finish.
const MAX_READS_PER_ROUND: usize = 50;

/// An entry, and what its session saw right after the enqueue.
struct Placement {
    attempt: AttemptId,
    order: u64,
    /// The attempts in the queue according to each way of reading it, with that way's name.
    listings: Vec<(&'static str, Vec<AttemptId>)>,
    saw_itself_first: bool,
}

async fn is_first(client: &QueueClient, scope: QueueScope, attempt: AttemptId) -> bool {
    let mut first = None;
    let visit = &mut |contenders: &Contenders| first = contenders.first();
    soon("a view finishes", client.queue.view(scope, visit)).await.expect("the view succeeds");

    first.is_some_and(|first| first.attempt == attempt)
}

/// Enqueues an entry, and immediately reads the queue in every way that a grant can depend on.
/// Returns `None` if the queue was busy.
async fn enqueue_and_read(client: &QueueClient, mode: Mode, only_if_free: bool) -> Option<Placement> {
    let attempt = new_attempt();
    let enqueue = || client.queue.enqueue(NewEntry { only_if_free, ..entry(attempt, mode) });
    let outcome = retry_transient("an enqueue succeeds", enqueue).await;
    let EnqueueOutcome::Placed { order, contenders } = outcome else { return None };

    let scope = if mode == Mode::Exclusive { QueueScope::Own(attempt) } else { QueueScope::Whole };
    let (entries, viewed, saw_itself_first) =
        futures::join!(client.entries(), client.attempts(), is_first(client, scope, attempt));
    let listed = entries.iter().map(|entry| entry.attempt).collect();
    let mut listings = vec![("entries", listed), ("view", viewed)];

    if let Some(contenders) = &contenders {
        listings.push(("enqueue", attempts_of(contenders)));
    }
    if let Some(confirmation) = client.queue.confirm_grant(attempt) {
        let confirmed = soon("a confirmation finishes", confirmation).await.expect("confirmed");
        listings.push(("confirm_grant", attempts_of(&confirmed)));
    }

    Some(Placement { attempt, order, listings, saw_itself_first })
}

/// Asserts that each session saw all entries with a lower order ahead of its own.
///
/// It may also have seen the entry of a failed `only_if_free`, which some services create briefly.
fn assert_not_overtaken(placements: Vec<Option<Placement>>) {
    let mut placements: Vec<_> = placements.into_iter().flatten().collect();
    placements.sort_by_key(|placement| placement.order);
    assert!(placements.is_sorted_by(|a, b| a.order < b.order), "two entries have the same order");

    let queue: Vec<_> = placements.iter().map(|placement| placement.attempt).collect();
    for (index, placement) in placements.iter().enumerate() {
        let expected = &queue[..=index];
        for (method, seen) in &placement.listings {
            assert!(
                seen.iter().filter(|attempt| expected.contains(attempt)).eq(expected),
                "entries became visible out of order: `{method}` showed {seen:?}, but the queue starts \
                 with {expected:?}"
            );
        }
        assert!(index == 0 || !placement.saw_itself_first, "an entry behind the head saw itself first");
    }
}

pub(crate) async fn concurrent_enqueues_become_visible_in_order(fixture: Fixture) {
    let clients = competitors(&fixture, 8).await;

    // The mode and `only_if_free` for each half of the sessions.
    let mixes = [
        [(Mode::Exclusive, false), (Mode::Exclusive, false)],
        [(Mode::Exclusive, false), (Mode::Shared, false)],
        [(PERMIT, false), (PERMIT, false)],
        [(Mode::Exclusive, false), (Mode::Exclusive, true)],
        [(Mode::Shared, false), (Mode::Shared, true)],
    ];

    for round in rounds(30) {
        let path = fixture.path(&round.to_string());
        let mix = mixes[round % mixes.len()];
        let enqueues = clients.iter().enumerate().map(async |(index, client)| {
            let client = QueueClient::new(client.session.clone(), &path);
            let (mode, only_if_free) = mix[(round + index) % mix.len()];
            enqueue_and_read(&client, mode, only_if_free).await
        });

        assert_not_overtaken(join_all(enqueues).await);
    }
}

pub(crate) async fn a_stalled_enqueue_does_not_jump_the_queue(fixture: Fixture) {
    let fixture = fixture.without_faults();
    let stalled = fixture.client().await;
    let rival = fixture.direct_client().await;
    let enqueue = |client| enqueue_and_read(client, Mode::Exclusive, false);

    // A backend may need extra requests to create the queue, so get those out of the way.
    let head = enqueue(&stalled).await;
    let (slow, fast) = while_stalled(&fixture, enqueue(&stalled), enqueue(&rival)).await;

    assert_not_overtaken(vec![head, slow, fast]);
}

pub(crate) async fn enqueue_if_free_never_lands_behind_a_conflicting_entry(fixture: Fixture) {
    let clients = competitors(&fixture, 4).await;
    let mode_pairs = [(Mode::Exclusive, Mode::Shared), (Mode::Shared, Mode::Exclusive), (PERMIT, PERMIT)];

    for round in rounds(24) {
        let path = fixture.path(&round.to_string());
        let (trying_mode, waiting_mode) = mode_pairs[round % mode_pairs.len()];

        // One session is willing to wait, and the others only try.
        let enqueues = clients.iter().enumerate().map(async |(index, client)| {
            let only_if_free = index != round % clients.len();
            let mode = if only_if_free { trying_mode } else { waiting_mode };
            let new = NewEntry { only_if_free, ..entry(new_attempt(), mode) };

            let client = QueueClient::new(client.session.clone(), &path);
            match client.try_enqueue(new.clone()).await.expect("an enqueue succeeds") {
                EnqueueOutcome::Placed { order, .. } => Some((order, new)),
                EnqueueOutcome::Busy => None,
            }
        });
        let mut placed: Vec<_> = join_all(enqueues).await.into_iter().flatten().collect();
        placed.sort_by_key(|(order, _)| *order);

        let mut ahead = Contenders::default();
        for (order, NewEntry { attempt, mode, only_if_free, .. }) in placed {
            assert!(!only_if_free || ahead.admits(mode), "{mode:?} was admitted behind {ahead:?}");
            ahead.insert(Contender { attempt, position: order, mode });
        }
    }
}

pub(crate) async fn a_withdrawal_cancels_a_concurrent_enqueue(fixture: Fixture) {
    let client = fixture.direct_client().await;

    for round in rounds(25) {
        let attempt = new_attempt();
        let new = NewEntry { only_if_free: round % 2 == 1, ..entry(attempt, Mode::Exclusive) };

        let enqueue = stagger(round, client.try_enqueue(new));
        let withdrawal = stagger(round / 5, client.withdraw_as(attempt, EnqueueStatus::Unknown));
        let (enqueued, _) = join(enqueue, withdrawal).await;

        if let Err(error) = enqueued {
            assert_eq!(error.kind(), BackendErrorKind::Withdrawn, "{error:?}");
        }
        assert_eq!(client.entries().await, [], "round {round}: an entry survived its withdrawal");
    }
}

pub(crate) async fn an_update_does_not_revive_a_withdrawn_entry(fixture: Fixture) {
    let owner = fixture.direct_client().await;
    let rival = fixture.direct_client().await;

    for round in rounds(25) {
        let attempt = new_attempt();
        let order = owner.enqueue_exclusive(attempt).await;
        let mode = if round % 2 == 0 { Mode::Shared } else { Mode::Exclusive };
        let if_version = (round % 3 == 0).then_some(order);
        let change = UpdateEntry { attempt, mode, value: "updated".into(), if_version };

        let update = stagger(round, owner.try_update_entry(change));
        let withdrawal = stagger(round / 5, rival.withdraw(attempt));
        let (updated, withdrawn) = join(update, withdrawal).await;

        if let Err(error) = updated {
            assert_eq!(error.kind(), BackendErrorKind::NoEntry, "{error:?}");
        }
        assert_eq!(withdrawn, WithdrawOutcome::Removed, "round {round}: the withdrawal missed the entry");
        assert_eq!(rival.entries().await, [], "round {round}: an entry survived its withdrawal");
    }
}

pub(crate) async fn a_downgrade_does_not_overwrite_a_concurrent_update(fixture: Fixture) {
    let owner = fixture.direct_client().await;
    let rival = fixture.direct_client().await;

    for round in rounds(15) {
        let attempt = new_attempt();
        let order = owner.enqueue_exclusive(attempt).await;
        let is_applied = async |client: &QueueClient, mode| {
            let change = UpdateEntry { attempt, mode, value: "updated".into(), if_version: Some(order) };
            client.try_update_entry(change).await.expect("answered") != UpdateEntryOutcome::VersionDiffers
        };

        let downgrade = stagger(round / 5, is_applied(&owner, Mode::Shared));
        let update = stagger(round, is_applied(&rival, Mode::Exclusive));
        let (is_downgraded, is_updated) = join(downgrade, update).await;
        assert_ne!(is_downgraded, is_updated, "round {round}: exactly one change to a version must succeed");
    }
}

/// Calls `check` repeatedly while `change` runs, and once more afterwards.
async fn check_during(change: impl Future, check: impl AsyncFn()) {
    let is_done = Cell::new(false);
    let changing = async {
        change.await;
        is_done.set(true);
    };
    let checking = async {
        for step in 0..MAX_READS_PER_ROUND {
            if is_done.get() {
                break;
            }
            stagger(step, check()).await;
            yield_now().await;
        }
    };

    join(changing, checking).await;
    check().await;
}

pub(crate) async fn an_entry_keeps_its_place_during_an_update(fixture: Fixture) {
    let holder = fixture.direct_client().await;
    let waiter = fixture.direct_client().await;
    let held = holder.enqueue_new().await;
    let waiting = waiter.enqueue_new().await;

    let check = async || {
        assert_eq!(waiter.attempts().await, [held, waiting], "an entry lost its place during an update");

        let is_granted = is_first(&waiter, QueueScope::Own(waiting), waiting).await;
        assert!(!is_granted, "the waiter was first while the holder updated its entry");

        let listed: Vec<_> = waiter.entries().await.iter().map(|entry| entry.attempt).collect();
        assert_eq!(listed, [held, waiting], "`entries` missed an entry during its update");
    };

    for round in rounds(30) {
        let mode = if round % 3 == 0 { Mode::Shared } else { Mode::Exclusive };
        check_during(stagger(round, holder.update_entry(held, mode, "updated")), &check).await;
    }
}

/// A snapshot must not claim the revision of a change that it doesn't include.
pub(crate) async fn a_reload_does_not_hide_a_concurrent_change(fixture: Fixture) {
    let client = fixture.direct_client().await;
    let reload = async || soon("the queue is reloaded", client.queue.reload()).await;

    for round in rounds(25) {
        let attempt = new_attempt();
        let enqueueing = async {
            client.enqueue(attempt, Mode::Shared).await;
            assert_eq!(client.attempts().await, [attempt], "round {round}: a reload hid an enqueue");
        };
        check_during(stagger(round, enqueueing), reload).await;

        let withdrawing = async {
            client.withdraw(attempt).await;
            assert_eq!(client.attempts().await, [], "round {round}: a reload hid a withdrawal");
        };
        check_during(stagger(round, withdrawing), reload).await;
    }
}

/// A change that wakes a waiter, but must not give it the lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SpuriousWakeUp {
    /// The waiter is evicted just before the holder leaves.
    Eviction,
    /// The waiter's predecessor gives up, while the holder stays.
    Cancellation,
    /// The holder becomes a reader.
    Downgrade,
}

pub(crate) async fn a_waiter_is_never_falsely_reported_as_first(fixture: Fixture) {
    let session = fixture.direct_session().await;
    let other = fixture.direct_session().await;

    for round in rounds(18) {
        let path = fixture.path(&round.to_string());
        let waiter = QueueClient::new(session.clone(), &path);
        let rival = QueueClient::new(other.clone(), &path);

        let wake_up =
            [SpuriousWakeUp::Eviction, SpuriousWakeUp::Cancellation, SpuriousWakeUp::Downgrade][round % 3];
        let head = rival.enqueue_new().await;
        let predecessor =
            if wake_up == SpuriousWakeUp::Cancellation { rival.enqueue_new().await } else { head };
        let attempt = waiter.enqueue_new().await;

        let scope = if round % 2 == 0 { QueueScope::Own(attempt) } else { QueueScope::Whole };
        let check = async || {
            let is_granted = is_first(&waiter, scope, attempt).await;
            assert!(!is_granted, "{wake_up:?}: a view shows an entry first that never reached the head");
        };
        check().await;

        // The wait need not finish, because the entry never becomes the first.
        let waiting = async {
            let outcome =
                waiter.queue.wait(scope, deletion_of(predecessor)).await.expect("the wait succeeds");
            assert_ne!(outcome, WaitOutcome::First, "{wake_up:?}: the entry never reached the head");
        };
        let changing = async {
            match wake_up {
                SpuriousWakeUp::Eviction => {
                    rival.withdraw(attempt).await;
                    rival.withdraw(head).await;
                }
                SpuriousWakeUp::Cancellation => {
                    rival.withdraw(predecessor).await;
                }
                SpuriousWakeUp::Downgrade => {
                    rival.update_entry(head, Mode::Shared, "").await;
                }
            }
        };

        let _ = join(timeout(QUIET_PERIOD, waiting), stagger(round, changing)).await;
        check().await;
    }
}

pub(crate) async fn enqueues_racing_with_close_leave_no_entries(fixture: Fixture) {
    let observer = fixture.direct_client().await;

    for round in rounds(10) {
        let client = fixture.direct_client().await;
        let enqueues =
            (0..4).map(|step| stagger(step, client.try_enqueue(entry(new_attempt(), Mode::Shared))));
        let closing = stagger(round, soon("the session closes", client.session.close()));

        // Any reply is fine, or none at all, as long as no entry remains.
        let _ = join(timeout(QUIET_PERIOD, join_all(enqueues)), closing).await;
        let is_empty = async || observer.entries().await.is_empty();
        wait_until("the entries of a closed session are gone", is_empty).await;
    }
}

pub(crate) async fn close_marks_the_session_lost_before_removing_its_entries(fixture: Fixture) {
    let observer = fixture.direct_client().await;
    let check = async |holder: &QueueClient, attempt| {
        let is_queued = observer.entries().await.iter().any(|entry| entry.attempt == attempt);
        let is_alive = holder.session.liveness().is_alive();
        assert!(is_queued || !is_alive, "the lock is free while its holder's session is still alive");
    };

    for _ in rounds(5) {
        let holder = fixture.direct_client().await;
        let attempt = holder.enqueue_new().await;
        check_during(soon("the session closes", holder.session.close()), || check(&holder, attempt)).await;
    }

    let holder = fixture.without_faults().client().await;
    let attempt = holder.enqueue_new().await;
    while_stalled(&fixture, holder.session.close(), check(&holder, attempt)).await;
}
