//! Entries: positions, orders, changes and cleanup.

use std::assert_matches;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use leasehold_core::backend::{
    AttemptIds, BackendErrorKind, EnqueueOutcome, ForeignQueueLayout, KeyKind, KeyPath, Mode, QueueScope,
    UpdateEntry, UpdateEntryOutcome, WatchTarget, WithdrawOutcome,
};
use leasehold_core::interop::ClientLayout;
use leasehold_fixtures::servers::{ServerOptions, ZooKeeperServer};
use leasehold_fixtures::until;
use zookeeper_client::{Acls, CreateMode};

use crate::fixture::*;

/// Returns the version of an update that must have succeeded.
#[track_caller]
fn updated(outcome: UpdateEntryOutcome) -> u64 {
    let UpdateEntryOutcome::Done { version } = outcome else { panic!("{outcome:?}") };
    version
}

#[tokio::test]
async fn concurrent_enqueues_of_the_same_attempt_create_one_entry() {
    let server = server().await;
    let ns = namespace();
    let ids = AttemptIds::new().unwrap();
    let session = open(&server.endpoint(), &ns).await;
    let queue = session.queue(&lock(&ns, "a"));
    for _ in 0..20 {
        let x = ids.next();
        let orders = join_all((0..4).map(|_| enqueue_exclusive(&*queue, x))).await;
        assert!(orders.iter().all(|order| *order == orders[0]), "{orders:?}");
        assert_eq!(attempts(&*queue).await, [x]);
        withdraw(&*queue, x).await;
    }
}

#[tokio::test]
async fn only_if_free_admits_readers_and_writes_nothing_when_busy() {
    let server = server().await;
    let ns = namespace();
    let ids = AttemptIds::new().unwrap();
    let session = open(&server.endpoint(), &ns).await;
    let queue = session.queue(&lock(&ns, "a"));
    let busy = async |mode| match queue.enqueue(try_entry(ids.next(), mode)).await.unwrap() {
        EnqueueOutcome::Busy => true,
        EnqueueOutcome::Placed { .. } => false,
    };
    let x = ids.next();
    let order = placed(queue.enqueue(try_entry(x, Mode::Shared)).await.unwrap());
    assert_eq!(placed(queue.enqueue(try_entry(x, Mode::Shared)).await.unwrap()), order);
    assert!(!busy(Mode::Shared).await, "readers share the lock");
    let before = read_queue(&*queue).await.1;
    assert!(busy(Mode::Exclusive).await);
    let (entries, revision) = read_queue(&*queue).await;
    assert_eq!((entries.len(), revision), (2, before), "a busy queue was not written to");
}

#[tokio::test]
async fn entry_changes_are_reported_without_leaking_watches() {
    let server = ZooKeeperServer::start(ServerOptions::default()).await;
    let ns = namespace();
    let ids = AttemptIds::new().unwrap();
    let a = open(&server.endpoint(), &ns).await;
    let b = open(&server.endpoint(), &ns).await;
    let qa = a.queue(&lock(&ns, "a"));
    let qb = b.queue(&lock(&ns, "a"));

    let x = ids.next();
    let version = enqueue_exclusive(&*qa, x).await;
    attempts(&*qb).await;

    let target = |version| WatchTarget::Entry { attempt: x, mode: Mode::Exclusive, version };
    let mut gone = Box::pin(qb.wait(QueueScope::Whole, target(None)));
    let mut again = Box::pin(qb.wait(QueueScope::Whole, target(None)));
    let mut value = Box::pin(qb.wait(QueueScope::Whole, target(Some(version))));
    assert!(
        stays_pending(&mut gone).await && stays_pending(&mut again).await && stays_pending(&mut value).await
    );
    assert_eq!(watches(&server).await, 1, "waiters share a watch");

    let change = UpdateEntry { attempt: x, mode: Mode::Exclusive, value: "new".into(), if_version: None };
    let newer = updated(qa.update_entry(change).await.unwrap());
    soon(value).await.unwrap();
    soon(qb.wait(QueueScope::Whole, target(Some(version)))).await.unwrap();
    assert!(newer > version);

    let mut value = Box::pin(qb.wait(QueueScope::Whole, target(Some(newer))));
    assert!(
        stays_pending(&mut value).await && stays_pending(&mut gone).await,
        "a value change does not wake a watch without a version"
    );

    drop((value, again));
    withdraw(&*qa, x).await;
    soon(gone).await.unwrap();
    soon(qb.wait(QueueScope::Whole, target(None))).await.unwrap();

    // Dropping a waiting call removes its watch.
    let y = enqueue(&*qa, &ids).await;
    attempts(&*qb).await;
    let mut dropped = Box::pin(qb.wait(QueueScope::Whole, entry_target(y)));
    assert!(stays_pending(&mut dropped).await);
    assert_eq!(watches(&server).await, 1);
    drop(dropped);
    until(async || watches(&server).await == 0).await;
}

#[tokio::test]
async fn queue_changes_are_reported() {
    let server = server().await;
    let ns = namespace();
    let ids = AttemptIds::new().unwrap();
    let a = open(&server.endpoint(), &ns).await;
    let b = open(&server.endpoint(), &ns).await;
    let qa = a.queue(&lock(&ns, "a"));
    let qb = b.queue(&lock(&ns, "a"));

    let (none, absent) = read_queue(&*qb).await;
    assert!(none.is_empty());
    let mut changed = Box::pin(qb.wait(QueueScope::Whole, WatchTarget::Queue { revision: absent }));
    assert!(stays_pending(&mut changed).await);
    let x = enqueue(&*qa, &ids).await;
    soon(changed).await.unwrap();

    let (_, one) = read_queue(&*qb).await;
    let mut changed = Box::pin(qb.wait(QueueScope::Whole, WatchTarget::Queue { revision: one }));
    assert!(stays_pending(&mut changed).await);
    let change = |mode| UpdateEntry { attempt: x, mode, value: Bytes::new(), if_version: None };
    qa.update_entry(change(Mode::Exclusive)).await.unwrap();
    assert!(stays_pending(&mut changed).await, "a value update does not change the queue");

    qa.update_entry(change(Mode::Shared)).await.unwrap();
    soon(changed).await.unwrap();
    soon(qb.wait(QueueScope::Whole, WatchTarget::Queue { revision: one })).await.unwrap();

    let (_, two) = read_queue(&*qb).await;
    let changed = qb.wait(QueueScope::Whole, WatchTarget::Queue { revision: two });
    withdraw(&*qa, x).await;
    soon(changed).await.unwrap();
    assert!(absent < one && one < two && two < read_queue(&*qb).await.1);
}

#[tokio::test]
async fn a_mode_change_keeps_the_position_and_fencing_token() {
    let server = server().await;
    let ns = namespace();
    let ids = AttemptIds::new().unwrap();
    let a = open(&server.endpoint(), &ns).await;
    let b = open(&server.endpoint(), &ns).await;
    let qa = a.queue(&lock(&ns, "a"));
    let qb = b.queue(&lock(&ns, "a"));

    let x = ids.next();
    let y = ids.next();
    let first = enqueue_exclusive(&*qa, x).await;
    let second = enqueue_exclusive(&*qa, y).await;
    attempts(&*qb).await;

    let change =
        |mode, value, if_version| UpdateEntry { attempt: x, mode, value: Bytes::from(value), if_version };
    let mut waiting = Box::pin(qb.wait(QueueScope::Whole, entry_target(x)));
    assert!(stays_pending(&mut waiting).await);
    let version = updated(qa.update_entry(change(Mode::Shared, "s", Some(first))).await.unwrap());
    soon(waiting).await.unwrap();

    let mut seen = None;
    qb.view(QueueScope::Whole, &mut |contenders| seen = contenders.get(x)).await.unwrap();
    assert_eq!(seen.map(|contender| contender.mode), Some(Mode::Shared), "the entry is still in the queue");

    for (queue, mode) in [(&qb, Mode::Shared), (&qa, Mode::Exclusive)] {
        let stale = queue.update_entry(change(mode, "t", Some(first))).await;
        assert_eq!(stale.unwrap(), UpdateEntryOutcome::VersionDiffers);
    }

    // Another session may change the value, but not the mode.
    let refused = qb.update_entry(change(Mode::Exclusive, "t", None)).await;
    assert_eq!(kind(refused), BackendErrorKind::Unsupported);
    let newer = updated(qb.update_entry(change(Mode::Shared, "u", Some(version))).await.unwrap());

    let permits = Mode::Permits { count: 2, limit: 3, marked: false };
    qa.update_entry(change(permits, "v", Some(newer))).await.unwrap();
    let entries = qb.entries().await.unwrap();
    assert_eq!(
        entries.iter().map(|e| (e.attempt, e.order, e.mode, e.value.clone())).collect::<Vec<_>>(),
        [(x, first, permits, "v".into()), (y, second, Mode::Exclusive, "value".into())]
    );
    assert!(first < version && version < newer && newer < entries[0].version);

    assert_eq!(enqueue_exclusive(&*qa, x).await, first, "an enqueue finds the renamed entry");
    assert_eq!(withdraw(&*qb, x).await, WithdrawOutcome::Removed);
    assert_eq!(kind(qa.update_entry(change(Mode::Shared, "w", None)).await), BackendErrorKind::NoEntry);
    assert_eq!(kind(qa.update_entry(change(permits, "w", Some(newer))).await), BackendErrorKind::NoEntry);
}

#[tokio::test]
async fn unrecognised_nodes_are_ignored_and_not_deleted() {
    let server = server().await;
    let ns = namespace();
    let ids = AttemptIds::new().unwrap();
    let session = open(&server.endpoint(), &ns).await;
    let path = lock(&ns, "a");
    let queue = session.queue(&path);

    let outside = raw_client(&server.endpoint()).await;
    let directory = format!("/{path}");
    let persistent = CreateMode::Persistent.with_acls(Acls::anyone_all());
    outside.mkdir(&directory, &persistent).await.unwrap();
    for foreign in ["lock-0000000000", "_c_0f8fad5b-d9cb-469f-a165-70867728950e-lock-0000000000", "x"] {
        outside.create(&format!("{directory}/{foreign}"), b"", &persistent).await.unwrap();
    }
    assert_eq!(session.queues(KeyKind::Mutex, "").await.unwrap(), Vec::<KeyPath>::new());

    let x = ids.next();
    placed(queue.enqueue(try_entry(x, Mode::Exclusive)).await.unwrap());
    assert_eq!(attempts(&*queue).await, [x]);
    withdraw(&*queue, x).await;
    assert_eq!(outside.list_children(&directory).await.unwrap().len(), 3);
}

#[tokio::test]
async fn released_curator_locks_leave_only_the_parents_that_already_existed() {
    let reaping = ServerOptions::default().container_check_interval(Duration::from_millis(10));
    let server = ZooKeeperServer::start(reaping).await;
    let coordinator = coordinator([server.endpoint()], &namespace()).await;
    let outside = raw_client(&server.endpoint()).await;
    outside.create("/app", &[], &CreateMode::Persistent.with_acls(Acls::anyone_all())).await.unwrap();

    // Later rounds race with the server, which is still removing the earlier parents.
    for user in 0..20 {
        let at = |name| coordinator.at(ClientLayout::Curator, format!("/app/users/{user}/{name}"));
        let guard = at("lock").mutex().unwrap().lock().await.unwrap();
        guard.release().await.unwrap();
        let permit = at("uploads").semaphore(2).unwrap().acquire().await.unwrap();
        permit.release().await.unwrap();
    }

    until(async || outside.list_children("/app").await.unwrap().is_empty()).await;
}

#[tokio::test]
async fn a_reaped_directory_is_recreated_and_tokens_keep_increasing() {
    let reaping = ServerOptions::default().container_check_interval(Duration::from_millis(100));
    let server = ZooKeeperServer::start(reaping).await;
    let ns = namespace();
    let ids = AttemptIds::new().unwrap();
    let session = open(&server.endpoint(), &ns).await;
    let path = lock(&ns, "a");
    let queue = session.queue(&path);
    let outside = raw_client(&server.endpoint()).await;

    let mut last = 0;
    for _ in 0..3 {
        let x = ids.next();
        let order = enqueue_exclusive(&*queue, x).await;
        assert!(order > last);
        last = order;

        let revision = read_queue(&*queue).await.1;
        withdraw(&*queue, x).await;
        let (stat, watcher) = outside.check_and_watch_stat(&format!("/{path}")).await.unwrap();
        if stat.is_some() {
            soon(watcher.changed()).await;
        }
        soon(queue.wait(QueueScope::Whole, WatchTarget::Queue { revision })).await.unwrap();
        assert_eq!(read_queue(&*queue).await.0, []);
    }
}

#[tokio::test]
async fn values_are_accepted_up_to_exactly_the_size_limit() {
    let server = server().await;
    let ns = namespace();
    let ids = AttemptIds::new().unwrap();
    let backend = backend(&server.endpoint());
    let session = leasehold_core::backend::LockBackend::open_session(&backend, options(&ns)).await.unwrap();
    let most = leasehold_core::backend::LockBackend::capabilities(&backend).max_value_bytes;
    let path = KeyPath::new(&ns, KeyKind::Mutex, &"/".repeat(255)).unwrap();
    let queue = session.queue(&path);
    let x = ids.next();
    let large = |bytes| leasehold_core::backend::NewEntry { value: vec![7; bytes].into(), ..entry(x) };
    assert_eq!(kind(queue.enqueue(large(most + 1)).await), BackendErrorKind::TooLarge);
    assert_matches!(queue.enqueue(large(most)).await.unwrap(), EnqueueOutcome::Placed { .. });
    let change =
        UpdateEntry { attempt: x, mode: Mode::Shared, value: vec![8; most].into(), if_version: None };
    assert_matches!(queue.update_entry(change).await.unwrap(), UpdateEntryOutcome::Done { .. });
    assert_eq!(queue.entries().await.unwrap()[0].value.len(), most);
}

/// Other clients would mistake a replaced node for a release, and Curator's `LeaderLatch` stops
/// watching a node once its data changes.
#[tokio::test]
async fn entry_updates_that_curator_or_kazoo_would_misread_are_rejected() {
    let ns = namespace();
    let ids = AttemptIds::new().unwrap();
    let session = open(&server().await.endpoint(), &ns).await;

    for (client, key_kind, mode) in [
        (ClientLayout::Curator, KeyKind::Election, Mode::Exclusive),
        (ClientLayout::Curator, KeyKind::RwLock, Mode::Shared),
        (ClientLayout::Kazoo, KeyKind::RwLock, Mode::Shared),
    ] {
        let layout = ForeignQueueLayout::new(client, key_kind);
        let path = KeyPath::verbatim(&ns, layout, &format!("/app-{}/a", ids.next())).unwrap();
        let queue = session.queue(&path);
        let attempt = enqueue(&*queue, &ids).await;
        let before = queue.entries().await.unwrap();

        let change = UpdateEntry { attempt, mode, value: "new".into(), if_version: None };
        assert_eq!(kind(queue.update_entry(change).await), BackendErrorKind::Unsupported);
        assert_eq!(queue.entries().await.unwrap(), before);
    }
}
