//! Cases for `enqueue`: order, idempotence, `only_if_free`, and reading the session's own writes.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use leasehold_core::backend::{
    AttemptId, BackendErrorKind, EnqueueOutcome, EnqueueStatus, Mode, NewEntry, QueueScope, UpdateEntry,
};

use super::queue_client::*;

pub(super) async fn enqueue_appends_to_the_queue(fixture: Fixture) {
    let clients = [fixture.client().await, fixture.client().await];
    let attempts: Vec<_> = (0..6).map(|_| new_attempt()).collect();

    let mut orders = Vec::new();
    for (place, attempt) in attempts.iter().enumerate() {
        let placed = clients[place % 2].try_enqueue(entry(*attempt, Mode::Exclusive)).await.expect("placed");
        orders.push(order_of(&placed));
        if let EnqueueOutcome::Placed { contenders: Some(contenders), .. } = &placed {
            let seen: Vec<_> = contenders.iter().map(|entry| entry.attempt).collect();
            assert_eq!(seen, attempts[..=place], "the returned contenders are not older than the enqueue");
        }

        let own =
            clients[place % 2].contenders().await.get(*attempt).expect("the session sees its own entry");
        assert_eq!(own.mode, Mode::Exclusive);
    }

    assert!(orders.is_sorted_by(|a, b| a < b), "the orders grow: {orders:?}");
    for client in &clients {
        client.wait_for_attempts("both sessions see the same queue", &attempts).await;
        let orders_read: Vec<_> = client.entries().await.iter().map(|entry| entry.order).collect();
        assert_eq!(orders_read, orders);
    }
}

pub(super) async fn enqueue_is_idempotent(fixture: Fixture) {
    let client = fixture.client().await;
    let first = new_attempt();
    let second = new_attempt();
    let order = client.enqueue_exclusive(first).await;
    client.enqueue_exclusive(second).await;
    for only_if_free in [false, true] {
        let again = NewEntry { only_if_free, ..entry(first, Mode::Exclusive) };
        assert_eq!(order_of(&client.try_enqueue(again).await.expect("placed")), order);
    }

    let repeated = client.try_enqueue(entry(second, Mode::Exclusive)).await.expect("placed");
    if let EnqueueOutcome::Placed { contenders: Some(contenders), .. } = repeated {
        let head = contenders.first().map(|head| head.attempt);
        assert_eq!(head, Some(first), "the reply to a repeated enqueue must include the holder");
    }

    let racing = new_attempt();
    let orders = join_all((0..8).map(|_| client.enqueue_exclusive(racing))).await;
    assert!(orders.iter().all(|order| *order == orders[0]), "the orders are equal: {orders:?}");
    assert_eq!(client.attempts().await, [first, second, racing]);
}

/// The engine grants a lock on the basis of any contenders in the reply to an enqueue.
#[track_caller]
fn assert_does_not_hide(reply: &EnqueueOutcome, holder: AttemptId) {
    let EnqueueOutcome::Placed { contenders, .. } = reply else { panic!("not placed: {reply:?}") };
    if let Some(contenders) = contenders {
        assert!(contenders.get(holder).is_some(), "the reply must include the holder: {reply:?}");
    }
}

/// Each session takes a turn as the waiter, because a service may sort its keys by session.
pub(super) async fn a_repeated_enqueue_does_not_hide_another_sessions_entry(fixture: Fixture) {
    let one = fixture.session().await;
    let other = fixture.session().await;

    for (name, holding, waiting) in [("a", &one, &other), ("b", &other, &one)] {
        let path = fixture.path(name);
        let holder = QueueClient::new(holding.clone(), &path).enqueue_new().await;
        let client = QueueClient::new(waiting.clone(), &path);
        let waiter = client.enqueue_new().await;

        let reply = client.try_enqueue(entry(waiter, Mode::Exclusive)).await.expect("placed");

        assert_does_not_hide(&reply, holder);
    }
}

/// A backend that batches concurrent requests must give each one its own outcome.
pub(super) async fn concurrent_enqueues_on_busy_queues_do_not_hide_their_holders(fixture: Fixture) {
    const QUEUES: usize = 24;
    let holding = fixture.session().await;
    let waiting = fixture.session().await;

    let mut queues = Vec::new();
    for number in 0..QUEUES {
        let path = fixture.path(&number.to_string());
        let holder = QueueClient::new(holding.clone(), &path).enqueue_new().await;
        queues.push((QueueClient::new(waiting.clone(), &path), holder));
    }

    let enqueues = queues.iter().map(|(client, _)| client.try_enqueue(entry(new_attempt(), Mode::Exclusive)));
    let replies = join_all(enqueues).await;

    for (reply, (_, holder)) in replies.into_iter().zip(&queues) {
        assert_does_not_hide(&reply.expect("placed"), *holder);
    }
}

pub(super) async fn order_numbers_increase_across_removals_and_sessions(fixture: Fixture) {
    let mut client = fixture.client().await;
    let mut last = 0;
    for round in 0..8 {
        let attempt = new_attempt();
        let order = client.enqueue_exclusive(attempt).await;
        assert!(order > last, "round {round}: {order} after {last}");
        last = order;

        match round % 4 {
            0 => drop(client.withdraw(attempt).await),
            1 => client.remove_queue(&fixture, &fixture.path("q")).await,
            2 => {
                client.session.close().await;
                client = fixture.client().await;
            }
            _ => {
                fixture.service.expire_session(&client.session.id()).await;
                client = fixture.client().await;
            }
        }
        client.wait_for_attempts("the queue is empty again", &[]).await;
    }
}

pub(super) async fn enqueue_if_free_leaves_a_busy_queue_unchanged(fixture: Fixture) {
    let holder = fixture.client().await;
    let other = fixture.client().await;
    let held = new_attempt();
    let tried = new_attempt();
    assert!(holder.enqueue_if_free(held, Mode::Exclusive).await.is_some(), "an empty queue is free");
    for mode in [Mode::Exclusive, Mode::Shared, Mode::Permits { count: 1, limit: 3, marked: false }] {
        for client in [&holder, &other] {
            assert_eq!(client.enqueue_if_free(tried, mode).await, None, "{mode}");
            assert_eq!(client.attempts().await, [held], "{mode}");
        }
    }
    fixture.wait_until_no_keys_of(tried).await;
    holder.withdraw(held).await;
    other.wait_until_deleted(held).await;
    assert!(other.enqueue_if_free(new_attempt(), Mode::Exclusive).await.is_some(), "free again");
}

pub(super) async fn enqueue_if_free_admits_only_compatible_modes(fixture: Fixture) {
    let client = fixture.client().await;
    let permits = |count| Mode::Permits { count, limit: 3, marked: false };
    let of_ten = |count| Mode::Permits { count, limit: 10, marked: false };

    // Each row: the modes in the queue, the new mode, and whether the new mode is admitted.
    let rows = [
        (vec![Mode::Shared, Mode::Shared], Mode::Shared, true),
        (vec![Mode::Shared], Mode::Exclusive, false),
        (vec![Mode::Shared, Mode::Exclusive], Mode::Shared, false),
        (vec![permits(1)], permits(2), true),
        (vec![permits(1), permits(1)], permits(2), false),
        (vec![permits(3)], permits(1), false),
        // The smallest limit applies, at any position.
        (vec![of_ten(2)], permits(1), true),
        (vec![of_ten(3)], permits(1), false),
        (vec![permits(1)], of_ten(2), true),
        (vec![of_ten(1), permits(1), of_ten(1)], of_ten(1), false),
        (vec![permits(1)], Mode::Shared, false),
        (vec![Mode::Shared], permits(1), false),
    ];

    for (row, (there, mode, admitted)) in rows.into_iter().enumerate() {
        let client = QueueClient::new(Arc::clone(&client.session), &fixture.path(&format!("row {row}")));
        for mode in &there {
            client.enqueue(new_attempt(), *mode).await;
        }

        let answer = client.enqueue_if_free(new_attempt(), mode).await;
        assert_eq!(answer.is_some(), admitted, "{mode} behind {there:?}");
        let modes: Vec<_> = client.contenders().await.iter().map(|entry| entry.mode).collect();
        assert_eq!(modes.len(), there.len() + usize::from(admitted), "{mode} behind {there:?}");
        assert_eq!(modes[..there.len()], there);
    }
}

pub(super) async fn at_most_one_concurrent_enqueue_if_free_succeeds(fixture: Fixture) {
    let clients = join_all((0..4).map(|_| fixture.client())).await;
    let mut last = 0;
    for _ in 0..10 {
        let attempts: Vec<_> = (0..8).map(|_| new_attempt()).collect();
        let tries = attempts.iter().zip(clients.iter().cycle());
        let orders =
            join_all(tries.map(|(attempt, client)| client.enqueue_if_free(*attempt, Mode::Exclusive))).await;

        let placed: Vec<_> =
            attempts.iter().zip(orders).filter_map(|(a, order)| Some((*a, order?))).collect();
        assert!(placed.len() <= 1, "several exclusive entries were placed: {placed:?}");
        let left: Vec<AttemptId> = placed.iter().map(|(attempt, _)| *attempt).collect();
        clients[0].wait_for_attempts("only the placed entry remains", &left).await;

        for (attempt, order) in placed {
            assert!(order > last);
            last = order;
            clients[0].withdraw(attempt).await;
            for client in &clients {
                client.wait_until_deleted(attempt).await;
            }
        }
    }
}

pub(super) async fn a_session_reads_its_own_writes(fixture: Fixture) {
    let client = fixture.client().await;
    let other = fixture.client().await;
    let mut revision = client.contenders().await.revision();
    let mut grew = |contenders: &leasehold_core::backend::Contenders, what: &str| {
        assert!(contenders.revision() > revision, "the revision grows with: {what}");
        revision = contenders.revision();
    };
    for round in 0..20 {
        let mine = client.enqueue_new().await;
        let seen = client.contenders().await;
        assert!(seen.get(mine).is_some(), "round {round}: the session sees its own enqueue");
        grew(&seen, "an entry");

        client.update_entry(mine, Mode::Shared, "changed").await;
        let seen = client.contenders().await;
        let mode = seen.get(mine).map(|entry| entry.mode);
        assert_eq!(mode, Some(Mode::Shared), "round {round}: the session sees its own update");
        grew(&seen, "a mode");

        let theirs = other.enqueue_new().await;
        client.wait_for_entry(theirs, "the other session's entry appears", |mode| mode.is_some()).await;
        let wait = soon("the wait ends", client.queue.wait(QueueScope::Whole, deletion_of(theirs)));
        let (gone, _) = futures::join!(wait, other.withdraw(theirs));
        gone.expect("the wait succeeds");
        // `wait` may return early, so read again, as every waiter does.
        client.wait_until_deleted(theirs).await;
        grew(&client.contenders().await, "a withdrawal by another session");

        client.withdraw(mine).await;
        let seen = client.contenders().await;
        assert!(seen.get(mine).is_none(), "round {round}: the session sees its own withdrawal");
        grew(&seen, "a withdrawal");
    }
}

pub(super) async fn entry_modes_and_values_round_trip(fixture: Fixture) {
    let client = fixture.client().await;
    let other = fixture.client().await;
    let every_byte: Vec<u8> = (0..=255).collect();
    let rows: [(Mode, Bytes); 6] = [
        (Mode::Exclusive, Bytes::new()),
        (Mode::Shared, Bytes::from(every_byte)),
        (Mode::Permits { count: 1, limit: 1, marked: false }, Bytes::from_static(b"\n\nx\n\0")),
        (Mode::Permits { count: 3, limit: u32::MAX, marked: true }, Bytes::from(vec![0xff; 4096])),
        (Mode::Exclusive, Bytes::from("锁 🔒")),
        (Mode::Shared, Bytes::from(vec![0; 10])),
    ];

    let mut expected = Vec::new();
    for (mode, value) in rows {
        let attempt = new_attempt();
        let new = NewEntry { attempt, mode, value: value.clone(), only_if_free: false };
        let order = order_of(&client.try_enqueue(new).await.expect("placed"));
        expected.push((attempt, order, mode, value));
    }

    for client in [&client, &other] {
        let entries = client.entries().await;
        assert!(entries.iter().all(|entry| entry.version > 0));
        let read: Vec<_> = entries.into_iter().map(|e| (e.attempt, e.order, e.mode, e.value)).collect();
        assert_eq!(read, expected);
    }

    let modes: Vec<_> = client.contenders().await.iter().map(|entry| entry.mode).collect();
    assert!(modes.into_iter().eq(expected.iter().map(|(_, _, mode, _)| *mode)));
}

pub(super) async fn oversized_values_are_rejected(fixture: Fixture) {
    let client = fixture.client().await;
    let refused = new_attempt();
    let there = new_attempt();
    let too_large = Bytes::from(vec![b'x'; fixture.service.backend().capabilities().max_value_bytes + 1]);

    let new = NewEntry { value: too_large.clone(), ..entry(refused, Mode::Exclusive) };
    assert_fails(client.try_enqueue(new).await, BackendErrorKind::TooLarge);

    client.enqueue_exclusive(there).await;
    let change =
        UpdateEntry { attempt: there, mode: Mode::Exclusive, value: too_large.clone(), if_version: None };
    assert_fails(client.try_update_entry(change).await, BackendErrorKind::TooLarge);

    let register = fixture.register("r");
    assert_fails(
        client.session.write(&register, write(too_large.clone(), None)).await,
        BackendErrorKind::TooLarge,
    );

    assert_eq!(client.attempts().await, [there]);
    assert_eq!(client.session.read(&register).await.expect("the read succeeds"), None);
    assert!(client.session.liveness().is_alive());
    client.withdraw_as(refused, EnqueueStatus::Unknown).await;

    let largest = write(too_large.slice(1..), None);
    client.session.write(&register, largest).await.expect("the largest value fits");

    let stored =
        client.session.read(&register).await.expect("the read succeeds").expect("the register exists");
    assert_eq!(stored.value.len(), too_large.len() - 1, "the largest value was truncated");
}
