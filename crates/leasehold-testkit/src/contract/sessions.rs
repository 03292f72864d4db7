//! Cases for sessions: ownership of entries, renewal, the local deadline, and `close`.

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use leasehold_core::LossReason;
use leasehold_core::backend::{
    AttemptId, BackendError, BackendErrorKind, Contenders, EnqueueStatus, KeyKind, Liveness, LivenessCell,
    Mode, OwnEntry, QueueScope, Session, SessionOptions, UpdateEntry, WatchTarget,
};
use tokio::time::{Instant, sleep};

use super::queue_client::*;

pub(super) async fn entries_are_deleted_when_their_session_expires(fixture: Fixture) {
    let client = fixture.client().await;
    let other = fixture.client().await;
    let elsewhere = QueueClient::new(Arc::clone(&client.session), &fixture.path("elsewhere"));
    let mine = client.enqueue_new().await;
    let also_mine = elsewhere.enqueue_new().await;
    let theirs = other.enqueue_new().await;
    other.wait_for_attempts("both entries are visible", &[mine, theirs]).await;
    let id = client.session.id();
    futures::join!(other.wait_until_deleted(mine), fixture.service.expire_session(&id));
    assert_eq!(other.attempts().await, [theirs]);
    fixture.wait_until_no_keys_of(mine).await;
    fixture.wait_until_no_keys_of(also_mine).await;

    let reason = soon("the loss is reported", client.session.liveness().lost()).await;
    assert_eq!(reason, LossReason::SessionEnded);
    assert!(!client.session.liveness().is_alive());
    for new in [mine, new_attempt()] {
        assert_fails(client.try_enqueue(entry(new, Mode::Exclusive)).await, BackendErrorKind::SessionLost);
    }
    assert_eq!(other.attempts().await, [theirs]);
    assert!(other.session.liveness().is_alive(), "the other session is not affected");
}

pub(super) async fn waits_fail_when_the_session_ends(fixture: Fixture) {
    let client = fixture.client().await;
    let other = fixture.client().await;
    let theirs = other.enqueue_new().await;
    client.enqueue_new().await;
    let revision = client.contenders().await.revision();

    let ends_with_the_session = async |target| {
        // `wait` may return early, but must eventually fail.
        soon("the wait ends with its session", async {
            loop {
                if let Err(error) = client.queue.wait(QueueScope::Whole, target).await {
                    return error.kind();
                }
                sleep(QUIET_PERIOD / 50).await;
            }
        })
        .await
    };

    let (by_entry, by_queue, ()) = futures::join!(
        ends_with_the_session(deletion_of(theirs)),
        ends_with_the_session(WatchTarget::Queue { revision }),
        async {
            sleep(QUIET_PERIOD / 5).await;
            fixture.service.expire_session(&client.session.id()).await;
        }
    );

    assert_eq!((by_entry, by_queue), (BackendErrorKind::SessionLost, BackendErrorKind::SessionLost));
    other.wait_for_attempts("only the other session's entry remains", &[theirs]).await;
}

pub(super) async fn renewals_keep_a_session_alive_past_its_ttl(fixture: Fixture) {
    let client = fixture.client().await;
    let other = fixture.client().await;
    let attempt = new_attempt();
    let order = client.enqueue_exclusive(attempt).await;
    assert!(client.session.ttl() >= fixture.service.ttl());
    let end = Instant::now() + client.session.ttl() * 2;
    while Instant::now() < end {
        assert!(client.session.liveness().is_alive());
        sleep(QUIET_PERIOD / 5).await;
    }
    assert_matches!(client.session.liveness().current(), Liveness::Live { .. }, "the session is live");
    assert_eq!(other.attempts().await, [attempt]);
    assert_eq!(client.enqueue_exclusive(attempt).await, order);
}

pub(super) async fn one_session_serves_many_queues(fixture: Fixture) {
    let session = fixture.session().await;
    let other = fixture.session().await;
    let rows: Vec<_> = (0..100)
        .map(|row| {
            let path = fixture.path(&format!("row {row}"));
            let client = QueueClient::new(Arc::clone(&session), &path);
            let peer = QueueClient::new(Arc::clone(&other), &path);
            (client, peer, new_attempt(), new_attempt())
        })
        .collect();
    join_all(rows.iter().map(async |(client, peer, first, second)| {
        client.enqueue_exclusive(*first).await;
        peer.enqueue_exclusive(*second).await;
        futures::join!(peer.wait_until_deleted(*first), client.withdraw(*first));
        assert_eq!(peer.attempts().await, [*second]);
    }))
    .await;
}

pub(super) async fn close_removes_entries_and_tombstones(fixture: Fixture) {
    let client = fixture.client().await;
    let other = fixture.client().await;
    let [mine, withdrawn, elsewhere, theirs] = [(); 4].map(|()| new_attempt());

    client.enqueue_exclusive(mine).await;
    QueueClient::new(Arc::clone(&client.session), &fixture.path("elsewhere"))
        .enqueue(elsewhere, Mode::Shared)
        .await;
    client.withdraw_as(withdrawn, EnqueueStatus::Unknown).await;
    other.enqueue_exclusive(theirs).await;

    soon("close finishes", client.session.close()).await;
    for attempt in [mine, withdrawn, elsewhere] {
        assert_eq!(
            fixture.keys_of(attempt).await,
            Vec::<String>::new(),
            "the keys are deleted before `close` returns"
        );
    }
    assert!(!client.session.liveness().is_alive(), "a closed session is not alive");
    other.wait_for_attempts("only the other session's entry remains", &[theirs]).await;

    soon("a second close finishes", client.session.close()).await;
}

/// The engine closes a lost session again once the service is back. If that call waits for a client
/// that is still backing off, the process queues behind its own entries until they expire.
pub(super) async fn close_removes_entries_promptly_after_a_long_outage(fixture: Fixture) {
    let fixture = fixture.with_disconnects();
    // The outage lasts for two request timeouts, and the session could outlive it by three more.
    let request_timeout = fixture.ttl() / 5;
    let set_timeout = |options| SessionOptions { request_timeout, ..options };
    let session = fixture.session_with(fixture.service.backend(), set_timeout).await;
    let client = QueueClient::new(session, &fixture.path("q"));
    let attempt = client.enqueue_new().await;

    fixture.service.cut().await;
    futures::join!(soon("close gives up", client.session.close()), sleep(request_timeout * 2));
    fixture.service.heal().await;
    soon("a second close finishes", client.session.close()).await;

    assert_eq!(
        fixture.keys_of(attempt).await,
        Vec::<String>::new(),
        "the keys are deleted before the second `close` returns"
    );
}

/// Fractions of a second to add to a TTL. They expose a backend that truncates the TTL or rounds it
/// to the nearest second, without reporting the result.
const TTL_FRACTIONS: [Duration; 2] = [Duration::from_millis(900), Duration::from_millis(490)];

/// An entry whose session is meant to expire.
struct ExpiringEntry {
    owner: QueueClient,
    /// A client that is unaffected by network faults.
    observer: QueueClient,
    attempt: AttemptId,
}

impl ExpiringEntry {
    async fn create(fixture: &Fixture, ttl_fraction: Duration) -> Self {
        let path = fixture.path(&ttl_fraction.as_millis().to_string());
        let observer = QueueClient::new(fixture.direct_session().await, &path);

        let whole_seconds = (fixture.service.ttl() * 2).as_secs();
        let ttl = Duration::from_secs(whole_seconds) + ttl_fraction;
        let short_ttl = |options| SessionOptions { ttl, ..options };
        let owner = QueueClient::new(fixture.session_with(fixture.service.backend(), short_ttl).await, &path);

        let attempt = owner.enqueue_new().await;
        observer.wait_for_attempts("the entry exists", &[attempt]).await;
        Self { owner, observer, attempt }
    }
}

pub(super) async fn a_dropped_session_expires_after_its_ttl(fixture: Fixture) {
    let check = async |ttl_fraction| {
        let ExpiringEntry { owner, observer, attempt } = ExpiringEntry::create(&fixture, ttl_fraction).await;
        let QueueClient { session, queue } = owner;
        let ttl = session.ttl();
        let liveness = session.liveness().clone();

        // A queue handle does not keep the session alive.
        drop(session);
        assert_expires_on_time(&observer, attempt, &liveness, ttl).await;
        drop(queue);
    };

    join_all(TTL_FRACTIONS.map(check)).await;
}

pub(super) async fn a_session_expires_one_ttl_after_its_last_renewal(fixture: Fixture) {
    let entries = join_all(TTL_FRACTIONS.map(|fraction| ExpiringEntry::create(&fixture, fraction))).await;

    // If each renewal added a TTL to the expiry time, the session would build up more extra time
    // here than we allow for a busy machine.
    sleep(entries[0].owner.session.ttl() + SLACK / 2).await;
    fixture.service.cut().await;

    let checks = entries.iter().map(|ExpiringEntry { owner, observer, attempt }| {
        assert_expires_on_time(observer, *attempt, owner.session.liveness(), owner.session.ttl())
    });
    join_all(checks).await;
}

/// Asserts that the entry of a session that has just stopped renewing is removed within about one
/// TTL, but not before its owner considers the session lost.
async fn assert_expires_on_time(
    observer: &QueueClient,
    attempt: AttemptId,
    liveness: &LivenessCell,
    ttl: Duration,
) {
    let stopped = Instant::now();

    // A backend that polls can be slow to report an early removal, so we also read the queue.
    let polling = async {
        while !observer.entries().await.is_empty() {
            sleep(Duration::from_millis(200)).await;
        }
        assert!(!liveness.is_alive(), "the lock is free while its holder's session is still alive");
    };
    let waiting = async {
        observer.wait_until_deleted(attempt).await;
        assert!(!liveness.is_alive(), "the lock is free while its holder's session is still alive");
    };
    futures::join!(soon("the entry expires", polling), waiting);

    // Services check for expiry periodically: etcd every 500 ms, ZooKeeper every tick.
    let time_limit = ttl + ttl / 2 + SLACK;
    let elapsed = stopped.elapsed();
    assert!(elapsed <= time_limit, "a session with a TTL of {ttl:?} took {elapsed:?} to expire");
}

pub(super) async fn a_disconnected_session_is_marked_lost_before_it_expires(fixture: Fixture) {
    let ExpiringEntry { owner: client, observer, attempt } =
        ExpiringEntry::create(&fixture, TTL_FRACTIONS[0]).await;

    // Disconnect between two renewals.
    sleep(fixture.service.ttl() * 4 / 7).await;
    fixture.service.cut().await;
    let ((), reason) = futures::join!(
        async {
            observer.wait_until_deleted(attempt).await;
            assert!(
                !client.session.liveness().is_alive(),
                "the entry expired while its owner considers the session alive"
            );
        },
        soon("the loss is reported", client.session.liveness().lost())
    );
    assert_eq!(reason, LossReason::DeadlinePassed);

    fixture.service.heal().await;
    sleep(QUIET_PERIOD).await;
    assert!(!client.session.liveness().is_alive(), "a lost session stays lost");
}

pub(super) async fn a_session_survives_a_brief_disconnect(fixture: Fixture) {
    let client = fixture.client().await;
    let observer = fixture.direct_client().await;
    let attempt = new_attempt();
    let next = new_attempt();
    let order = client.enqueue_exclusive(attempt).await;
    let mut states = client.session.liveness().subscribe();
    fixture.service.cut().await;
    let suspect = states.wait_for(|state| !matches!(state, Liveness::Live { .. }));
    let state = *soon("the disconnect is detected", suspect).await.expect("the session exists");
    assert_matches!(state, Liveness::Suspect { .. }, "not lost yet");
    fixture.service.heal().await;
    let settled = states.wait_for(|state| !matches!(state, Liveness::Suspect { .. }));
    let state = *soon("the session recovers", settled).await.expect("the session exists");
    assert_matches!(state, Liveness::Live { .. });
    assert_eq!(client.enqueue_with_retries(attempt).await, order);
    client.enqueue_exclusive(next).await;
    observer.wait_for_attempts("both entries are visible", &[attempt, next]).await;
}

pub(super) async fn open_session_fails_within_the_connect_timeout(fixture: Fixture) {
    let fixture = fixture.with_disconnects();
    let open = async || {
        let backend = fixture.service.backend();
        let connect_timeout = fixture.service.ttl();
        let options = SessionOptions { connect_timeout, ..fixture.options(&backend) };
        let start = Instant::now();
        let opened = soon("open_session finishes", backend.open_session(options)).await;
        (opened, start.elapsed())
    };
    fixture.service.cut().await;
    let (failed, after) = open().await;
    assert_fails(failed, BackendErrorKind::Unavailable);
    assert!(after <= fixture.service.ttl() + SLACK, "{after:?}");
    fixture.service.heal().await;
    open().await.0.expect("the service is reachable").close().await;
}

/// Asserts that an operation returns within `time_limit`. If it doesn't need to send a request, it
/// may succeed even while the network is down.
async fn assert_returns_within<T>(
    time_limit: Duration,
    what: &str,
    operation: impl Future<Output = Result<T, BackendError>>,
) {
    let start = Instant::now();
    let answer = soon(what, operation).await;
    assert!(start.elapsed() <= time_limit, "{what} took {:?}", start.elapsed());
    if let Err(error) = answer {
        assert!(error.is_transient(), "{what}: {error:?}");
    }
}

pub(super) async fn operations_respect_the_request_timeout_during_an_outage(fixture: Fixture) {
    let fixture = fixture.with_disconnects();
    // Losing the session would also end the operations, so the TTL is much longer than the limit.
    let request_timeout = fixture.service.ttl() / 2;
    let time_limit = request_timeout + SLACK;
    let short_timeout = |options| SessionOptions { ttl: SLACK * 2, request_timeout, ..options };
    let session = fixture.session_with(fixture.service.backend(), short_timeout).await;
    let client = QueueClient::new(session, &fixture.path("q"));
    let attempt = client.enqueue_new().await;

    fixture.service.cut().await;
    let register = fixture.register("r");
    let session: &dyn Session = &*client.session;
    let change = UpdateEntry { attempt, mode: Mode::Shared, value: "v".into(), if_version: None };
    let new = entry(new_attempt(), Mode::Exclusive);
    let mut visit = |_: &Contenders| {};
    let withdraw = client.queue.withdraw(attempt, EnqueueStatus::Confirmed);

    futures::join!(
        assert_returns_within(time_limit, "enqueue", client.queue.enqueue(new)),
        assert_returns_within(time_limit, "contenders", client.queue.view(QueueScope::Whole, &mut visit)),
        assert_returns_within(time_limit, "entries", client.queue.entries()),
        assert_returns_within(time_limit, "publish", client.queue.update_entry(change)),
        assert_returns_within(time_limit, "withdraw", withdraw),
        assert_returns_within(time_limit, "queues", session.queues(KeyKind::Mutex, "")),
        assert_returns_within(time_limit, "read", session.read(&register)),
        assert_returns_within(time_limit, "write", session.write(&register, write("v", None))),
    );

    let start = Instant::now();
    soon("close", session.close()).await;
    assert!(start.elapsed() <= time_limit, "close took {:?}", start.elapsed());

    fixture.service.heal().await;
    fixture.wait_until_no_keys_of(attempt).await;
}

pub(super) async fn own_entries_lists_only_entries_owned_by_the_session(fixture: Fixture) {
    let client = fixture.client().await;
    let other = fixture.client().await;

    let mut expected = Vec::new();
    for (kind, name) in KeyKind::QUEUES.into_iter().zip(["a/b", "é !", "..", "%2F"].into_iter().cycle()) {
        let queue = fixture.path_of(kind, name);
        let own = QueueClient::new(client.session.clone(), &queue);
        let kept = own.enqueue_new().await;
        let withdrawn = own.enqueue_new().await;
        QueueClient::new(other.session.clone(), &queue).enqueue_new().await;
        own.queue.withdraw(withdrawn, EnqueueStatus::Unknown).await.expect("withdrawn");
        expected.push(OwnEntry { queue, attempt: kept });
    }

    let removed = expected.remove(0);
    fixture.service.remove_queue(&removed.queue).await;
    client.session.write(&fixture.register("r"), write("v", None)).await.expect("written");

    let mut listed = client.session.own_entries().await.expect("listed");
    listed.sort_by_key(|entry| entry.attempt);
    assert_eq!(listed, expected);
}
