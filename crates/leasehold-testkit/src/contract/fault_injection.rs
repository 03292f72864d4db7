//! Cases with network partitions, restarts and lost replies.

use std::assert_matches;
use std::sync::Arc;

use futures::future::join4;
use leasehold_core::backend::{
    BackendError, BackendErrorKind, EnqueueStatus, KeyPath, Mode, QueueScope, RegisterWrite,
    RegisterWriteOutcome, Session, UpdateEntry, WatchTarget, WithdrawOutcome,
};
use tokio::time::{sleep, timeout};

use super::guarded_writes::{WriteKind, place};
use super::queue_client::*;
use super::registers::{apply, read, wait_for_new_version};
use crate::fixture::SHORT_TIMEOUT;

pub(super) async fn a_change_while_disconnected_is_not_missed(fixture: Fixture) {
    let fixture = fixture.with_disconnects();
    let client = fixture.client().await;
    let other = fixture.direct_client().await;
    let first = other.enqueue_new().await;
    let second = other.enqueue_new().await;
    client.wait_for_attempts("both entries are visible", &[first, second]).await;

    let revision = client.contenders().await.revision();
    let wait = async |target| {
        soon("the waiter survives the disconnect", client.queue.wait(QueueScope::Whole, target)).await
    };
    let second_s = WatchTarget::Entry { attempt: second, mode: Mode::Exclusive, version: None };

    let (by_entry, by_mode, by_queue, ()) = futures::join!(
        wait(deletion_of(first)),
        wait(second_s),
        wait(WatchTarget::Queue { revision }),
        async {
            sleep(QUIET_PERIOD / 5).await;
            fixture.service.cut().await;
            other.withdraw(first).await;
            other.update_entry(second, Mode::Shared, "v").await;
            sleep(QUIET_PERIOD / 5).await;
            fixture.service.heal().await;
        }
    );
    for wait in [by_entry, by_mode, by_queue] {
        wait.expect("the wait succeeds");
    }

    let is_visible = async || client.try_contenders().await.is_ok_and(|seen| seen.len() == 1);
    wait_until("the change is visible", is_visible).await;
    assert_eq!(client.contenders().await.get(second).map(|entry| entry.mode), Some(Mode::Shared));
}

pub(super) async fn a_change_after_reconnecting_is_not_missed(fixture: Fixture) {
    let fixture = fixture.with_disconnects();
    let client = fixture.client().await;
    let other = fixture.direct_client().await;
    let theirs = other.enqueue_new().await;
    client.wait_for_attempts("the entry exists", &[theirs]).await;

    let waits = async {
        // `wait` may return early while the connection is broken.
        while client.try_contenders().await.map_or(true, |seen| seen.get(theirs).is_some()) {
            client.changed(deletion_of(theirs)).await;
            sleep(QUIET_PERIOD / 50).await;
        }
    };

    futures::join!(soon("the entry is deleted", waits), async {
        for _ in 0..3 {
            fixture.service.cut().await;
            sleep(QUIET_PERIOD / 10).await;
            fixture.service.heal().await;
            sleep(QUIET_PERIOD / 10).await;
        }
        sleep(QUIET_PERIOD).await;
        other.withdraw(theirs).await;
    });
}

pub(super) async fn a_manually_deleted_entry_is_detected(fixture: Fixture) {
    let client = fixture.client().await;
    let first = new_attempt();
    let second = new_attempt();
    let order = client.enqueue_exclusive(first).await;
    client.enqueue_exclusive(second).await;
    let path = fixture.path("q");
    futures::join!(
        client.wait_until_deleted(first),
        client.wait_until_deleted(second),
        client.remove_queue(&fixture, &path)
    );
    assert_eq!(client.attempts().await, []);
    assert_eq!(client.withdraw(first).await, WithdrawOutcome::NotFound);
    assert!(client.session.liveness().is_alive());
    let third = new_attempt();
    assert!(client.enqueue_exclusive(third).await > order, "orders grow after the queue is removed");
    futures::join!(client.wait_until_deleted(third), client.remove_queue(&fixture, &path));
}

pub(super) async fn data_survives_a_server_restart(fixture: Fixture) {
    let fixture = fixture.with_disconnects();
    let client = fixture.client().await;
    let other = fixture.client().await;
    let first = new_attempt();
    let second = new_attempt();
    let register = fixture.register("r");

    let order = client.enqueue_exclusive(first).await;
    other.enqueue_exclusive(second).await;
    other.wait_for_attempts("both entries are visible", &[first, second]).await;
    client.session.write(&register, write("kept", None)).await.expect("written");

    // The highest orders belong to removed entries, so they can't be recovered from stored data.
    // We use several, because the changes after the restart use up numbers too.
    let mut highest_order = 0;
    for _ in 0..8 {
        let removed = new_attempt();
        highest_order = client.enqueue_exclusive(removed).await;
        client.withdraw(removed).await;
    }

    let waits = soon("the entry is deleted", async {
        while other.try_contenders().await.map_or(true, |seen| seen.get(first).is_some()) {
            // `wait` may fail while the service is down.
            let _ = other.queue.wait(QueueScope::Whole, deletion_of(first)).await;
            sleep(QUIET_PERIOD / 50).await;
        }
    });

    futures::join!(waits, async {
        fixture.service.restart().await;
        assert_eq!(client.enqueue_with_retries(first).await, order, "the same entry");
        let read = retry_transient("a read", async || other.session.read(&register).await).await;
        assert_eq!(read.map(|read| read.value), Some("kept".into()));
        client.withdraw_with_retries(first).await;
    });

    let later = fixture.client().await;
    assert!(later.enqueue_exclusive(new_attempt()).await > highest_order, "orders grow over a restart");
}

pub(super) async fn retrying_after_a_lost_reply_does_not_duplicate_the_entry(fixture: Fixture) {
    let fixture = fixture.with_disconnects();
    let client = fixture.client().await;
    let observer = fixture.direct_client().await;
    let mine = new_attempt();
    let theirs = new_attempt();
    let earlier = new_attempt();

    // A backend may have to create the queue first. The lost reply must be the reply for the entry.
    observer.enqueue_exclusive(earlier).await;
    observer.withdraw(earlier).await;

    // The session's deadline is fresh, so the request times out before the deadline passes.
    fixture.service.cut_replies().await;
    let error = client.try_enqueue(entry(mine, Mode::Exclusive)).await.expect_err("no reply");
    assert_eq!(error.kind(), BackendErrorKind::Indeterminate, "the request may have arrived: {error:?}");
    fixture.service.heal().await;

    observer.wait_for_entry(mine, "the request arrived", |mode| mode.is_some()).await;
    let order = client.enqueue_with_retries(mine).await;
    observer.enqueue_exclusive(theirs).await;
    assert_eq!(observer.attempts().await, [mine, theirs], "the entry exists once and keeps its position");
    assert_eq!(observer.entry(mine).await.order, order);
    assert!(client.session.liveness().is_alive());
}

pub(super) async fn a_withdrawal_can_be_retried_after_a_lost_reply(fixture: Fixture) {
    let fixture = fixture.with_disconnects();
    let client = fixture.client().await;
    let observer = fixture.direct_client().await;
    let mine = client.enqueue_new().await;
    let theirs = observer.enqueue_new().await;
    fixture.service.cut_replies().await;
    let withdrawn =
        soon("a withdrawal finishes", client.queue.withdraw(mine, EnqueueStatus::Confirmed)).await;
    assert_fails(withdrawn, BackendErrorKind::Indeterminate);
    fixture.service.heal().await;
    client.withdraw_with_retries(mine).await;
    observer.wait_for_attempts("the entry is deleted", &[theirs]).await;
    assert!(client.session.liveness().is_alive());
}

pub(super) async fn a_write_is_not_retried_after_a_lost_reply(fixture: Fixture) {
    let fixture = fixture.with_disconnects();
    let client = fixture.client().await;
    let observer = fixture.direct_session().await;
    let register = fixture.register("r");

    // A backend may have to create the register first. The lost reply must be the reply to the
    // write.
    observer.write(&register, write("before", None)).await.expect("written");
    fixture.service.cut_replies().await;
    let written = soon("a write finishes", client.session.write(&register, write("once", None))).await;
    assert_fails(written, BackendErrorKind::Indeterminate);

    soon("the request arrived", async {
        loop {
            let read = observer.read(&register).await.expect("read").expect("the register exists");
            if read.value == "once" {
                return;
            }
            observer.register_changed(&register, read.version).await.expect("the wait succeeds");
        }
    })
    .await;

    observer.write(&register, write("since then", None)).await.expect("written");
    fixture.service.heal().await;
    sleep(fixture.service.ttl()).await;
    let read = observer.read(&register).await.expect("read").expect("the entry exists");
    assert_eq!(read.value, "since then", "the write is not repeated");
}

/// Breaks all connections, but lets the backend reconnect immediately, so that a retry would
/// succeed.
async fn break_connections(fixture: &Fixture) {
    fixture.service.cut().await;
    fixture.service.heal().await;
}

pub(super) async fn a_write_on_a_broken_connection_is_indeterminate(fixture: Fixture) {
    let fixture = fixture.without_faults();
    let observer = fixture.direct_session().await;

    for is_guarded in [false, true] {
        for kind in WriteKind::ALL {
            let client = fixture.client().await;
            let held = place(&fixture, &client, new_attempt(), Mode::Shared).await;
            let existing = fixture.register(&held.attempt.to_string());
            let version = apply(&client.session, &existing, write("before", None)).await;

            let (register, if_version) = kind.next(&fixture, &existing, version);
            let once =
                RegisterWrite { value: "once".into(), if_version, if_held: is_guarded.then_some(held) };
            assert_written_at_most_once(&fixture, &client.session, &observer, &register, once).await;
        }
    }
}

/// Breaks the connection of `session` after its write was applied, and checks what it reports.
async fn assert_written_at_most_once(
    fixture: &Fixture,
    session: &Arc<dyn Session>,
    observer: &Arc<dyn Session>,
    register: &KeyPath,
    once: RegisterWrite,
) {
    let before = read(observer, register).await.map_or(0, |stored| stored.version);
    let has_condition = once.if_version.is_some() || once.if_held.is_some();

    let interfering = async {
        // A backend that needs a read to prepare a condition never gets as far as the write.
        let arrival = wait_for_new_version(observer, register, before);
        let applied = if has_condition { timeout(SHORT_TIMEOUT, arrival).await } else { Ok(arrival.await) };

        apply(observer, register, write("since then", None)).await;
        break_connections(fixture).await;
        applied
    };

    fixture.service.cut_replies().await;
    let (reply, applied) =
        futures::join!(soon("a write finishes", session.write(register, once)), interfering);
    let Ok(version) = applied else { return };

    let stored = read(observer, register).await.expect("the register exists");
    assert_eq!(stored.value, "since then", "the write was repeated on a new connection");

    // A backend may reconnect to find out what happened.
    let is_truthful = match &reply {
        Ok(outcome) => *outcome == RegisterWriteOutcome::Written { version },
        Err(error) => error.kind() == BackendErrorKind::Indeterminate,
    };
    assert!(is_truthful, "the write was applied, but the backend reported {reply:?}");
}

/// Breaks the connection once `change` was applied, and asserts that no error claims otherwise.
async fn assert_indeterminate_if_applied<T>(
    fixture: &Fixture,
    change: impl Future<Output = Result<T, BackendError>>,
    is_applied: impl AsyncFn() -> bool,
) {
    let interfering = async {
        // A backend that reads first never gets as far as the change.
        let arrival = timeout(SHORT_TIMEOUT, wait_until("the request arrives", is_applied)).await;
        break_connections(fixture).await;
        arrival.is_ok()
    };

    fixture.service.cut_replies().await;
    let (reply, was_applied) = futures::join!(soon("a change finishes", change), interfering);
    if was_applied && let Err(error) = reply {
        assert_eq!(error.kind(), BackendErrorKind::Indeterminate, "the change was applied: {error:?}");
    }
}

pub(super) async fn updates_and_deletes_on_a_broken_connection_are_indeterminate(fixture: Fixture) {
    let fixture = fixture.without_faults();
    let observer = fixture.direct_client().await;

    let client = fixture.client().await;
    let attempt = client.enqueue_new().await;
    let change = UpdateEntry { attempt, mode: Mode::Exclusive, value: "updated".into(), if_version: None };
    let is_updated = async || observer.entry(attempt).await.value == "updated";
    assert_indeterminate_if_applied(&fixture, client.queue.update_entry(change), is_updated).await;

    let session = fixture.session().await;
    let register = fixture.register("r");
    let version = apply(&session, &register, write("value", None)).await;
    let is_deleted = async || read(&observer.session, &register).await.is_none();
    assert_indeterminate_if_applied(&fixture, session.delete(&register, version), is_deleted).await;
}

/// Unlike an entry, a register outlives the session, so `SessionLost` would invite a second write.
pub(super) async fn a_write_in_flight_when_its_session_closes_is_indeterminate(fixture: Fixture) {
    let fixture = fixture.without_faults();
    let session = fixture.session().await;
    let observer = fixture.direct_session().await;
    let register = fixture.register("r");
    let before = apply(&session, &register, write("before", None)).await;

    let interfering = async {
        wait_for_new_version(&observer, &register, before).await;

        // `close` won't get a reply either, but it ends the session locally.
        let _ = timeout(QUIET_PERIOD, session.close()).await;
        break_connections(&fixture).await;
    };

    fixture.service.cut_replies().await;
    let writing = soon("a write finishes", session.write(&register, write("once", None)));
    let (reply, ()) = futures::join!(writing, interfering);

    let is_truthful = match &reply {
        Ok(outcome) => matches!(outcome, RegisterWriteOutcome::Written { .. }),
        Err(error) => error.kind() == BackendErrorKind::Indeterminate,
    };
    assert!(is_truthful, "the write was applied, but the backend reported {reply:?}");
}

pub(super) async fn an_outage_is_not_mistaken_for_missing_data(fixture: Fixture) {
    let fixture = fixture.with_disconnects();
    let client = fixture.client().await;
    let other = fixture.direct_client().await;
    let register = fixture.register("r");

    fixture.service.cut().await;
    let attempt = other.enqueue_new().await;
    apply(&other.session, &register, write("value", None)).await;

    let reads = join4(
        client.session.read(&register),
        client.session.read(&register),
        client.queue.entry(attempt),
        client.queue.entries(),
    );
    let replies = soon("the reads end", reads).await;
    assert_matches!(replies, (Err(_), Err(_), Err(_), Err(_)), "a read needs the service");
}

pub(super) async fn an_enqueue_on_a_broken_connection_is_indeterminate(fixture: Fixture) {
    let fixture = fixture.without_faults();
    let client = fixture.client().await;
    let observer = fixture.direct_client().await;
    let attempt = new_attempt();

    // A backend may have to create the queue first.
    let earlier = observer.enqueue_new().await;
    observer.withdraw(earlier).await;

    fixture.service.cut_replies().await;
    let (reply, ()) = futures::join!(client.try_enqueue(entry(attempt, Mode::Exclusive)), async {
        observer.wait_for_attempts("the request arrives", &[attempt]).await;
        break_connections(&fixture).await;
    });

    // Unlike a write, an enqueue is idempotent, so the backend may repeat it.
    let is_truthful = match &reply {
        Ok(outcome) => order_of(outcome) == observer.entry(attempt).await.order,
        Err(error) => error.kind() == BackendErrorKind::Indeterminate,
    };
    assert!(is_truthful, "the entry was created, but the backend reported {reply:?}");
    assert_eq!(observer.entries().await.len(), 1, "the entry exists once");
}

pub(super) async fn reads_and_reloads_work_without_notifications(fixture: Fixture) {
    let fixture = fixture.without_faults();
    let client = fixture.client().await;
    let other = fixture.direct_client().await;

    // Fill whatever caches the session has.
    let first = client.enqueue_new().await;
    let second = client.enqueue_new().await;
    let third = client.enqueue_new().await;
    let read_first = async || soon("a read finishes", client.queue.entry(first)).await.expect("read");
    assert!(read_first().await.is_some());
    assert_eq!(client.entries().await.len(), 3);
    assert_eq!(client.attempts().await, [first, second, third]);

    fixture.service.drop_notifications().await;
    other.withdraw(first).await;
    assert_eq!(read_first().await, None, "`entry` must ask the service");

    other.withdraw(second).await;
    assert_eq!(client.entries().await.len(), 1, "`entries` must ask the service");

    other.withdraw(third).await;
    soon("the queue is reloaded", client.queue.reload()).await;
    assert_eq!(client.attempts().await, [], "`reload` must discard the cached view");
}
