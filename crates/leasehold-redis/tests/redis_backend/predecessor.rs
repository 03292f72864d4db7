//! Sessions that track only the predecessors of their own entries.

use std::time::{Duration, UNIX_EPOCH};

use leasehold_core::ErrorKind;
use leasehold_core::backend::{
    AttemptId, AttemptIds, KeyKind, LossReason, Mode, Queue, QueueScope, UpdateEntry,
};
use leasehold_fixtures::until;
use tokio::task::JoinSet;

use crate::fixture::*;

/// On Redis, this scope covers all entries of the session, whatever the attempt.
fn own_scope() -> QueueScope {
    QueueScope::Own(AttemptIds::new().unwrap().next())
}

async fn predecessor_view(queue: &dyn Queue) -> Vec<AttemptId> {
    let mut seen = Vec::new();
    queue
        .view(own_scope(), &mut |contenders| seen = contenders.iter().map(|c| c.attempt).collect())
        .await
        .unwrap();
    seen
}

#[tokio::test]
async fn predecessor_is_correct_after_any_withdrawal() {
    let server = server().await;
    let ids = AttemptIds::new().unwrap();
    let others = open(&server.endpoint(), LONG_TTL).await;
    let own = open(&server.endpoint(), LONG_TTL).await;
    let theirs = others.queue(&lock("a"));
    let ours = own.queue(&lock("a"));

    let a = enqueue(&*theirs, &ids).await;
    let b = enqueue(&*theirs, &ids).await;
    let c = enqueue(&*ours, &ids).await;
    assert_eq!(predecessor_view(&*ours).await, [b, c], "listed");

    let d = enqueue(&*theirs, &ids).await;
    let e = enqueue(&*ours, &ids).await;
    assert_eq!(predecessor_view(&*ours).await, [b, c, d, e], "notified");
    assert_eq!(predecessor_view(&*theirs).await, [a, b, c, d]);

    // Both sessions withdraw entries from the middle of the queue.
    withdraw(&*theirs, b).await;
    soon(ours.wait(own_scope(), entry_target(b))).await.unwrap();
    assert_eq!(predecessor_view(&*ours).await, [a, c, d, e]);

    withdraw(&*ours, c).await;
    withdraw(&*theirs, d).await;
    soon(ours.wait(own_scope(), entry_target(d))).await.unwrap();
    assert_eq!(predecessor_view(&*ours).await, [a, e]);

    // An entry without a predecessor is first.
    withdraw(&*theirs, a).await;
    soon(ours.wait(own_scope(), entry_target(a))).await.unwrap();
    assert_eq!((predecessor_view(&*ours).await, contenders(&*ours).await), (vec![e], vec![e]));

    // Another session updates and then withdraws this session's entry.
    let change = UpdateEntry { attempt: e, mode: Mode::Exclusive, value: "asked".into(), if_version: None };
    let version = ours.entry(e).await.unwrap().unwrap().version;
    theirs.update_entry(change).await.unwrap();
    let target = leasehold_core::backend::WatchTarget::Entry {
        attempt: e,
        mode: Mode::Exclusive,
        version: Some(version),
    };
    soon(ours.wait(own_scope(), target)).await.unwrap();

    withdraw(&*theirs, e).await;
    soon(ours.wait(own_scope(), entry_target(e))).await.unwrap();
    assert!(predecessor_view(&*ours).await.is_empty());
}

/// The cached predecessor of a withdrawn entry does not block the session's next entry.
#[tokio::test]
async fn a_stale_cached_predecessor_does_not_block_a_new_entry() {
    let server = server().await;
    let ids = AttemptIds::new().unwrap();
    let others = open(&server.endpoint(), LONG_TTL).await;
    let own = open(&server.endpoint(), LONG_TTL).await;
    let theirs = others.queue(&lock("a"));
    let ours = own.queue(&lock("a"));
    let a = enqueue(&*theirs, &ids).await;
    let b = enqueue(&*ours, &ids).await;
    assert_eq!(predecessor_view(&*ours).await, [a, b]);
    withdraw(&*ours, b).await;
    // `own` has no entry behind `a`, so it is not notified.
    withdraw(&*theirs, a).await;
    let c = enqueue(&*ours, &ids).await;
    assert_eq!(predecessor_view(&*ours).await, [c]);
}

#[tokio::test]
async fn deleted_or_dead_predecessor_is_skipped() {
    let server = server().await;
    let ids = AttemptIds::new().unwrap();
    let first = open(&server.endpoint(), LONG_TTL).await;
    let short_lived = open(&server.endpoint(), TTL).await;
    let own = open(&server.endpoint(), TTL * 3).await;
    let firsts = first.queue(&lock("a"));
    let ours = own.queue(&lock("a"));

    let a = enqueue(&*firsts, &ids).await;
    let b = enqueue(&*short_lived.queue(&lock("a")), &ids).await;
    let c = enqueue(&*firsts, &ids).await;
    let d = enqueue(&*ours, &ids).await;
    assert_eq!(predecessor_view(&*ours).await, [c, d]);

    let entries = key("entries");
    server.command(&["HDEL", &entries, &c.to_string()]).await;
    // Redis publishes nothing. A coordinator reloads when it finds the entry missing.
    ours.reload().await;
    soon(ours.wait(own_scope(), entry_target(c))).await.unwrap();
    assert_eq!(predecessor_view(&*ours).await, [b, d], "losing its predecessor does not make an entry first");

    drop(short_lived);
    soon(ours.wait(own_scope(), entry_target(b))).await.unwrap();
    assert_eq!(predecessor_view(&*ours).await, [a, d]);

    withdraw(&*firsts, a).await;
    soon(ours.wait(own_scope(), entry_target(a))).await.unwrap();
    assert_eq!(predecessor_view(&*ours).await, [d]);
}

/// Under concurrent enqueues and withdrawals, the predecessor view agrees with the full queue. No
/// entry wrongly appears first.
#[tokio::test]
async fn predecessor_matches_the_full_queue_under_churn() {
    const SESSIONS: usize = 4;
    const STEPS: usize = 60;
    let server = server().await;

    let mut tasks = JoinSet::new();
    for number in 0..SESSIONS {
        let session = open(&server.endpoint(), LONG_TTL).await;
        tasks.spawn(async move {
            let queue = session.queue(&lock("a"));
            let ids = AttemptIds::new().unwrap();
            let mut own = Vec::new();
            for step in 0..STEPS {
                own.push(enqueue(&*queue, &ids).await);
                if (step * 7 + number) % 3 > 0 {
                    let leaving = own.swap_remove((step * 5 + number) % own.len());
                    withdraw(&*queue, leaving).await;
                }

                let near = predecessor_view(&*queue).await;
                assert!(own.iter().all(|attempt| near.contains(attempt)));
                if let Some(first) = near.first().filter(|first| own.contains(first)) {
                    // The first entry stays first, so the server must agree.
                    assert_eq!(queue.entries().await.unwrap()[0].attempt, *first);
                }
            }
            (session, queue, own)
        });
    }

    let mut ended = soon(tasks.join_all()).await;
    let whole = contenders(&*ended[0].1).await;
    for (_session, queue, own) in &mut ended {
        for attempt in own.iter() {
            let at = whole.iter().position(|other| other == attempt).unwrap();
            let ahead = at.checked_sub(1).map(|at| whole[at]);
            // Notifications of the last changes may still be in flight.
            soon(async {
                loop {
                    let near = predecessor_view(&**queue).await;
                    let shown = near.iter().position(|other| other == attempt).unwrap();
                    let seen = shown.checked_sub(1).map(|at| near[at]);
                    if seen == ahead {
                        return;
                    }
                    let outdated = entry_target(seen.expect("a predecessor exists"));
                    queue.wait(own_scope(), outdated).await.unwrap();
                }
            })
            .await;
        }
    }
}

/// A mutex never subscribes to the whole queue, and each channel has a single subscriber.
#[tokio::test]
async fn mutex_waiter_receives_only_its_own_notifications() {
    const WAITERS: usize = 12;
    let server = server().await;
    let holder = new_coordinator(&server.endpoint(), LONG_TTL).await;
    let guard = holder.mutex("a").lock().await.unwrap();

    let mut waiters = JoinSet::new();
    for _ in 0..WAITERS {
        let coordinator = new_coordinator(&server.endpoint(), LONG_TTL).await;
        waiters.spawn(async move { coordinator.mutex("a").lock().await.unwrap().release().await.unwrap() });
    }

    let channels = async || server.command(&["PUBSUB", "CHANNELS"]).await.texts();
    // Wait until the holder and all waiters watch their entries.
    until(async || channels().await.len() > WAITERS).await;
    for channel in channels().await {
        assert!(channel.contains(":predecessor:") && channel.ends_with(":locks/a"), "{channel}");
        assert_eq!(server.command(&["PUBSUB", "NUMSUB", &channel]).await.texts()[1], "1");
    }

    guard.release().await.unwrap();
    soon(waiters.join_all()).await;
}

#[tokio::test]
async fn a_grant_from_a_forged_message_is_revoked() {
    let server = server().await;
    let holder = new_coordinator(&server.endpoint(), LONG_TTL).await;
    let waiter = new_coordinator(&server.endpoint(), LONG_TTL).await;
    let writer = holder.rw_lock("a").write().await.unwrap();
    let lock = waiter.rw_lock("a");
    let waiting = tokio::spawn(async move { lock.read().await });
    let channel = key(&format!("queue:{}/a", KeyKind::RwLock.segment()));
    let removal = format!("- {} {}", writer.fencing_token().order() + 1_000_000_000, writer.attempt());
    until(async || {
        server.command(&["PUBLISH", &channel, &removal]).await;
        waiting.is_finished()
    })
    .await;
    let misled = waiting.await.unwrap().unwrap();
    assert_eq!(soon(misled.lost()).await, LossReason::FalseGrant);
    writer.release().await.unwrap();
    soon(waiter.rw_lock("a").write()).await.unwrap().release().await.unwrap();
}

/// The message moves the holder to the end of the queue. The holds are too short for a check.
#[tokio::test]
async fn the_cached_queue_recovers_from_a_forged_message() {
    let server = server().await;
    let holder = new_coordinator(&server.endpoint(), LONG_TTL).await;
    let waiter = new_coordinator(&server.endpoint(), Duration::from_secs(6)).await;
    let writer = holder.rw_lock("a").write().await.unwrap();
    let lock = waiter.rw_lock("a");
    let channel = key(&format!("queue:{}/a", KeyKind::RwLock.segment()));
    let attempt =
        async || lock.try_write_for(Duration::from_secs(1)).await.map(drop).map_err(|error| error.kind());
    until(async || {
        let now = UNIX_EPOCH.elapsed().unwrap().as_micros();
        let forgery = format!("+ {now} {} {} s", writer.attempt(), now * 2);
        server.command(&["PUBLISH", &channel, &forgery]).await;
        attempt().await == Ok(())
    })
    .await;
    until(async || attempt().await == Err(ErrorKind::Busy)).await;
}
