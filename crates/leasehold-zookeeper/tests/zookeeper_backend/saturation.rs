//! A directory with a saturated sequence counter, on a real server.

use std::time::Duration;

use futures::future::join_all;
use leasehold_core::backend::{AttemptIds, Contenders, KeyPath, Mode, QueueScope, UpdateEntry, WatchTarget};
use leasehold_fixtures::servers::{ServerOptions, ZooKeeperServer};
use leasehold_fixtures::{PLAIN_SNAPSHOTS, set_counter, until};
use leasehold_testkit::proxy::Proxy;
use zookeeper_client::{Acls, CreateMode};

use crate::fixture::*;

/// Starts a server on which the queue has three sequence numbers left.
async fn nearly_saturated(path: &KeyPath) -> ZooKeeperServer {
    let plain = PLAIN_SNAPSHOTS.iter().fold(ServerOptions::default(), |options, arg| options.arg(arg));
    let server = ZooKeeperServer::start(plain).await;
    let outside = raw_client(&server.endpoint()).await;
    outside.mkdir(&format!("/{path}"), &CreateMode::Persistent.with_acls(Acls::anyone_all())).await.unwrap();
    drop(outside);
    server.restart().await; // writes a snapshot at startup
    server.kill().await;
    set_counter(&server.dir().join("data"), &format!("/{path}"), i32::MAX - 2);
    server.restart().await;
    server
}

/// Each listed node is deleted before the distant reader can read its zxid.
#[tokio::test]
async fn a_busy_queue_can_be_listed_over_a_slow_link() {
    let ns = namespace();
    let ids = AttemptIds::new().unwrap();
    let path = lock(&ns, "a");
    let server = nearly_saturated(&path).await;
    let proxy = Proxy::start(&server.endpoint()).await;
    let near = open(&server.endpoint(), &ns).await;
    let far = open(&proxy.endpoint(), &ns).await;
    let busy = near.queue(&path);
    let distant = far.queue(&path);
    let holder = enqueue(&*busy, &ids).await;
    let mut last = enqueue(&*busy, &ids).await;

    proxy.delay(Duration::from_millis(200));
    let churn = async {
        loop {
            let next = enqueue(&*busy, &ids).await;
            withdraw(&*busy, std::mem::replace(&mut last, next)).await;
        }
    };
    tokio::select! {
        listed = attempts(&*distant) => assert_eq!(listed[0], holder),
        never = churn => never,
    }
}

#[tokio::test]
async fn queue_order_is_preserved_after_the_sequence_counter_saturates() {
    let ns = namespace();
    let ids = AttemptIds::new().unwrap();
    let path = lock(&ns, "a");
    let server = nearly_saturated(&path).await;
    let a = open(&server.endpoint(), &ns).await;
    let b = open(&server.endpoint(), &ns).await;
    let qa = a.queue(&path);
    let qb = b.queue(&path);

    let mut expected = Vec::new();
    let mut orders = Vec::new();
    for _ in 0..6 {
        let x = ids.next();
        orders.push(enqueue_exclusive(&*qa, x).await);
        expected.push(x);
    }

    let children = raw_client(&server.endpoint()).await.list_children(&format!("/{path}")).await.unwrap();
    let stuck = children.iter().filter(|child| child.ends_with(&i32::MAX.to_string())).count();
    assert!(stuck > 1, "the counter is not stuck: {children:?}");

    // Concurrent creations get negative sequence numbers. The queue sorts them by `order`.
    let crowd: Vec<_> = (0..20).map(|_| ids.next()).collect();
    let crowd_orders = join_all(crowd.iter().map(|x| enqueue_exclusive(&*qa, *x))).await;
    let mut crowd: Vec<_> = crowd_orders.iter().copied().zip(crowd).collect();
    crowd.sort();
    expected.extend(crowd.iter().map(|(_, x)| *x));
    orders.extend(crowd.iter().map(|(order, _)| *order));

    assert_eq!(attempts(&*qa).await, expected);
    assert_eq!(attempts(&*qb).await, expected);
    assert!(orders.is_sorted());
    let entries = qb.entries().await.unwrap();
    assert_eq!(
        entries.iter().map(|e| (e.attempt, e.order)).collect::<Vec<_>>(),
        expected.iter().copied().zip(orders.clone()).collect::<Vec<_>>()
    );

    // A creation no longer changes `pzxid`, but a queue watch must still fire.
    let revision = read_queue(&*qb).await.1;
    let mut changed = Box::pin(qb.wait(QueueScope::Whole, WatchTarget::Queue { revision }));
    assert!(stays_pending(&mut changed).await);
    let late = ids.next();
    expected.push(late);
    assert_eq!(enqueue_and_list(&*qa, late).await.1, expected);
    soon(changed).await.unwrap();
    assert!(read_queue(&*qb).await.1 > revision);
    soon(qb.wait(QueueScope::Whole, WatchTarget::Queue { revision })).await.unwrap();

    // A mode change still keeps the position.
    let change =
        UpdateEntry { attempt: expected[1], mode: Mode::Shared, value: "s".into(), if_version: None };
    qa.update_entry(change).await.unwrap();
    assert_eq!(attempts(&*qb).await, expected);
    assert_eq!(qb.entries().await.unwrap()[1].order, orders[1]);

    for x in &expected {
        withdraw(&*qa, *x).await;
    }
    assert_eq!(attempts(&*qb).await, []);
    assert!(enqueue_exclusive(&*qb, ids.next()).await > orders[orders.len() - 1]);
}

/// The server relies on `pzxid` to find the events that a client missed, and that is stuck too.
#[tokio::test]
async fn watchers_see_new_entries_when_the_counter_is_stuck() {
    let ns = namespace();
    let ids = AttemptIds::new().unwrap();
    let path = lock(&ns, "a");
    let server = nearly_saturated(&path).await;
    let proxy = Proxy::start(&server.endpoint()).await;
    let writer = open(&server.endpoint(), &ns).await;
    let watcher = open(&proxy.endpoint(), &ns).await;
    let queue = watcher.queue(&path);
    let observed = async || {
        let mut seen = Vec::new();
        let visit = &mut |all: &Contenders| seen = all.iter().map(|contender| contender.attempt).collect();
        queue.view(QueueScope::Observed, visit).await.unwrap();
        seen
    };

    // Use descending IDs, so that sorting by ID doesn't give the right order by accident.
    let attempts: Vec<_> = (0..6).map(|_| ids.next()).collect();
    let mut expected = Vec::new();
    for attempt in attempts.into_iter().rev() {
        enqueue_exclusive(&*writer.queue(&path), attempt).await;
        expected.push(attempt);
        until(async || observed().await == expected).await;
    }

    let revision = read_queue(&*queue).await.1;
    let mut changed = queue.wait(QueueScope::Whole, WatchTarget::Queue { revision });
    assert!(stays_pending(&mut changed).await);
    proxy.cut();
    enqueue(&*writer.queue(&path), &ids).await;
    proxy.heal();

    soon(changed).await.unwrap();
}
