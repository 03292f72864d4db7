//! Races against handoffs that skip rereading the queue. Step numbers refer to
//! `src/queue/handoff.rs`.

use std::collections::HashSet;
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::{self, BoxFuture, join_all};
use futures::{FutureExt, join};
use leasehold_core::backend::{
    AttemptId, AttemptIds, KeyPath, Mode, Queue, QueueScope, Session, UpdateEntry, WaitOutcome,
};
use leasehold_core::config::Namespace;
use leasehold_core::{Coordinator, Held};
use leasehold_fixtures::servers::ZooKeeperCluster;
use leasehold_testkit::proxy::Proxy;
use tokio::time::sleep;
use zookeeper_client::{Acls, Client};

use crate::fixture::*;
use crate::server_logs;

/// Waits until the shared server has this many watches of `session`.
async fn wait_for_watches(session: &str, count: usize) {
    let server = server().await;
    soon(async {
        while server.four_letter("wchp").await.lines().filter(|line| line.trim() == session).count() != count
        {
            sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
}

/// A waiter behind a proxy, with `AHEAD` entries of another session ahead.
struct Scenario<const AHEAD: usize> {
    proxy: Proxy,
    other: Arc<dyn Queue>,
    ahead: [AttemptId; AHEAD],
    waiter: AttemptId,
    outcome: BoxFuture<'static, WaitOutcome>,
    _sessions: [Arc<dyn Session>; 2],
}

impl<const AHEAD: usize> Scenario<AHEAD> {
    async fn start() -> Self {
        let ns = namespace();
        Self::start_at(&ns, &lock(&ns, "a"), AHEAD.min(2) + 1).await
    }

    async fn start_at(ns: &Namespace, path: &KeyPath, watches: usize) -> Self {
        let endpoint = server().await.endpoint();
        let ids = AttemptIds::new().unwrap();
        let proxy = Proxy::start(&endpoint).await;
        let sessions = [open(&proxy.endpoint(), ns).await, open(&endpoint, ns).await];
        let own = sessions[0].queue(path);
        let other = sessions[1].queue(path);

        let ahead = [(); AHEAD].map(|()| ids.next());
        for attempt in ahead {
            enqueue_exclusive(&*other, attempt).await;
        }

        let waiter = enqueue(&*own, &ids).await;
        let wait =
            tokio::spawn(
                async move { own.wait(QueueScope::Own(waiter), entry_target(ahead[AHEAD - 1])).await },
            );
        wait_for_watches(&sessions[0].id(), watches).await;

        Self {
            proxy,
            other,
            ahead,
            waiter,
            outcome: wait.map(|ended| ended.unwrap().unwrap()).boxed(),
            _sessions: sessions,
        }
    }
}

#[tokio::test]
async fn mutex_and_election_handoffs_need_no_request_from_the_waiter() {
    let endpoint = server().await.endpoint();
    let ns = namespace();
    let proxy = Proxy::start(&endpoint).await;
    let (holder, waiter) = join!(coordinator([endpoint], &ns), coordinator([proxy.endpoint()], &ns));
    let held = (
        holder.mutex("a").lock().await.unwrap(),
        holder.election("a").value("old").campaign().await.unwrap(),
    );
    let mutex = waiter.mutex("a");
    let election = waiter.election("a").value("new");
    let (guard, leadership, ()) = join!(soon(mutex.lock()), soon(election.campaign()), async {
        let session = waiter.status().borrow().session.clone().unwrap();
        wait_for_watches(&session, 4).await;
        proxy.hold_requests();
        drop(held);
    });
    assert!(guard.unwrap().is_held() && leadership.unwrap().is_held());
}

/// Step 1.
#[tokio::test]
async fn a_waiter_lists_the_queue_before_its_predecessor_releases() {
    let mut scenario = Scenario::<3>::start().await;
    // The entry two ahead goes first, so the waiter must find the next one.
    for gone in [1, 0] {
        withdraw(&*scenario.other, scenario.ahead[gone]).await;
        assert!(stays_pending(&mut scenario.outcome).await);
    }
    scenario.proxy.hold_requests();
    withdraw(&*scenario.other, scenario.ahead[2]).await;
    assert_eq!(soon(scenario.outcome).await, WaitOutcome::First);
}

#[tokio::test]
async fn a_waiter_tolerates_an_unreadable_entry_two_places_ahead() {
    let endpoint = server().await.endpoint();
    let ns = namespace();
    let ids = AttemptIds::new().unwrap();
    let session = open(&endpoint, &ns).await;
    let path = lock(&ns, "a");
    let queue = session.queue(&path);
    enqueue(&*queue, &ids).await;
    let operator =
        Client::connector().with_auth("digest", b"operator:secret").connect(&endpoint).await.unwrap();
    let nodes = operator.list_children(&format!("/{path}")).await.unwrap();
    operator.set_acl(&format!("/{path}/{}", nodes[0]), &Acls::creator_all(), None).await.unwrap();
    let predecessor = enqueue(&*queue, &ids).await;
    let waiter = enqueue(&*queue, &ids).await;
    let mut wait = queue.wait(QueueScope::Own(waiter), entry_target(predecessor));
    assert!(stays_pending(&mut wait).await);
    withdraw(&*queue, predecessor).await;
    assert_eq!(soon(wait).await.unwrap(), WaitOutcome::ReadAgain);
}

/// Step 2.
#[tokio::test]
async fn a_cancelled_or_downgraded_predecessor_forces_a_reread() {
    let scenario = Scenario::<2>::start().await;
    withdraw(&*scenario.other, scenario.ahead[1]).await;
    assert_eq!(soon(scenario.outcome).await, WaitOutcome::ReadAgain);

    let scenario = Scenario::<1>::start().await;
    let change =
        UpdateEntry { attempt: scenario.ahead[0], mode: Mode::Shared, value: "".into(), if_version: None };
    scenario.other.update_entry(change).await.unwrap();
    assert_eq!(soon(scenario.outcome).await, WaitOutcome::ReadAgain);
}

/// Step 2. The listing shows a single entry ahead, but that entry is the holder.
#[tokio::test]
async fn a_predecessor_cancelled_during_the_listing_forces_a_reread() {
    let mut scenario = Scenario::<3>::start().await;
    let [_holder, two_ahead, predecessor] = scenario.ahead;

    scenario.proxy.hold_requests();
    withdraw(&*scenario.other, two_ahead).await;
    assert!(stays_pending(&mut scenario.outcome).await);
    withdraw(&*scenario.other, predecessor).await;
    scenario.proxy.release();

    assert_eq!(soon(scenario.outcome).await, WaitOutcome::ReadAgain);
}

/// Step 3. A change of the waiter's value consumes its watch, so the removal sends no event.
#[tokio::test]
async fn a_waiter_that_is_updated_and_then_removed_is_not_granted_the_lock() {
    let scenario = Scenario::<1>::start().await;
    let change =
        UpdateEntry { attempt: scenario.waiter, mode: Mode::Exclusive, value: "".into(), if_version: None };
    scenario.other.update_entry(change).await.unwrap();
    withdraw(&*scenario.other, scenario.waiter).await;
    withdraw(&*scenario.other, scenario.ahead[0]).await;
    assert_eq!(soon(scenario.outcome).await, WaitOutcome::ReadAgain);
}

/// Step 3. The waiter is removed, a third client enqueues, and the holder releases.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "too slow for the regular CI checks"]
async fn a_removed_entry_is_never_granted_the_lock() {
    let endpoint = server().await.endpoint();
    let ns = namespace();
    let ids = AttemptIds::new().unwrap();
    let session = open(&endpoint, &ns).await;
    let waiter = coordinator([endpoint], &ns).await;
    let queue = session.queue(&lock(&ns, "a"));
    let mutex = waiter.mutex("a");

    for round in 0..1_000 {
        let holder = enqueue(&*queue, &ids).await;
        let (guard, removed) = join!(soon(mutex.lock()), async {
            let removed = loop {
                if let Some(entry) = queue.entries().await.unwrap().into_iter().nth(1) {
                    break entry;
                }
            };

            sleep(Duration::from_millis(round % 3)).await;
            withdraw(&*queue, removed.attempt).await;
            let third = enqueue(&*queue, &ids).await;
            withdraw(&*queue, holder).await;
            withdraw(&*queue, third).await;
            removed
        });

        let guard = guard.unwrap();
        assert!(guard.fencing_token().order() > removed.order, "round {round}");
        guard.release().await.unwrap();
    }
}

/// Step 4.
#[tokio::test]
async fn a_deletion_while_disconnected_forces_a_reread() {
    let scenario = Scenario::<1>::start().await;
    scenario.proxy.cut();
    withdraw(&*scenario.other, scenario.ahead[0]).await;
    scenario.proxy.heal();
    assert_eq!(soon(scenario.outcome).await, WaitOutcome::ReadAgain);
}

/// Step 4. The watches are set on the new connection, but the listing came from the old one.
#[tokio::test]
async fn reconnecting_after_the_listing_forces_a_reread() {
    let endpoint = server().await.endpoint();
    let ns = namespace();
    let ids = AttemptIds::new().unwrap();
    let proxy = Proxy::start(&endpoint).await;
    let own = open(&proxy.endpoint(), &ns).await;
    let other = open(&endpoint, &ns).await;
    let path = lock(&ns, "a");
    let queue = own.queue(&path);
    let holder = enqueue(&*other.queue(&path), &ids).await;
    let waiter = enqueue(&*queue, &ids).await;

    proxy.cut();
    proxy.heal();
    soon(retry_transient(|| own.own_entries())).await;

    let (outcome, _) = join!(soon(queue.wait(QueueScope::Own(waiter), entry_target(holder))), async {
        wait_for_watches(&own.id(), 2).await;
        withdraw(&*other.queue(&path), holder).await
    });
    assert_eq!(outcome.unwrap(), WaitOutcome::ReadAgain);
}

/// Step 5.
#[tokio::test]
async fn external_removal_of_a_same_session_predecessor_forces_a_reread() {
    let endpoint = server().await.endpoint();
    let ns = namespace();
    let ids = AttemptIds::new().unwrap();
    let own = open(&endpoint, &ns).await;
    let other = open(&endpoint, &ns).await;
    let path = lock(&ns, "a");
    let queue = own.queue(&path);
    for (remover, expected) in [(&own, WaitOutcome::First), (&other, WaitOutcome::ReadAgain)] {
        let holder = enqueue(&*queue, &ids).await;
        let waiter = enqueue(&*queue, &ids).await;
        let (outcome, _) = join!(soon(queue.wait(QueueScope::Own(waiter), entry_target(holder))), async {
            wait_for_watches(&own.id(), 2).await;
            withdraw(&*remover.queue(&path), holder).await
        });
        assert_eq!(outcome.unwrap(), expected);
        withdraw(&*queue, waiter).await;
    }
}

/// Step 6.
#[tokio::test]
async fn curator_and_kazoo_handoffs_always_reread_the_queue() {
    let ns = namespace();
    for path in &lock_in_each_layout(&ns, "a")[1..] {
        let scenario = Scenario::<1>::start_at(&ns, path, 1).await;
        withdraw(&*scenario.other, scenario.ahead[0]).await;
        assert_eq!(soon(scenario.outcome).await, WaitOutcome::ReadAgain);
    }
}

/// The grants of a lock, checked as they happen.
#[derive(Default)]
struct Grants {
    count: usize,
    last: Option<Held>,
    /// The orders of the entries that were removed while they waited.
    removed: HashSet<u64>,
}

impl Grants {
    /// Returns the number of the grant.
    fn record(&mut self, held: Held) -> usize {
        let token = held.fencing_token();
        assert!(!self.removed.contains(&token.order()), "a removed waiter was granted");
        if let Some(last) = self.last.replace(held) {
            assert!(!last.is_held(), "two holders: {last:?} and {:?}", self.last);
            assert!(last.fencing_token() < token, "out of order: {last:?}, then {:?}", self.last);
        }
        self.count += 1;
        self.count
    }
}

/// Removes the entry behind the holder's, and returns its order. Returns `None` unless the removal
/// is confirmed.
///
/// The transaction requires the holder's node. After a lost session, the next entry holds the lock.
async fn remove_successor(operator: &Client, queue: &KeyPath, holder: AttemptId) -> Option<u64> {
    let mut nodes = operator.list_children(&format!("/{queue}")).await.ok()?;
    nodes.sort_by_key(|node| node.rsplit('-').next().map(str::to_owned));
    let position = nodes.iter().position(|node| node.starts_with(&holder.to_string()))?;
    let own = format!("/{queue}/{}", nodes[position]);
    let next = format!("/{queue}/{}", nodes.get(position + 1)?);
    let created = operator.check_stat(&next).await.ok()??.czxid;

    let mut transaction = operator.new_multi_writer();
    transaction.add_check_version(&own, -1).unwrap();
    transaction.add_delete(&next, None).unwrap();
    transaction.commit().await.ok()?;
    Some(created.cast_unsigned())
}

#[tokio::test]
async fn remove_successor_removes_a_waiter_but_never_a_holder() {
    let endpoint = server().await.endpoint();
    let ns = namespace();
    let ids = AttemptIds::new().unwrap();
    let operator = raw_client(&endpoint).await;
    let session = open(&endpoint, &ns).await;
    let path = lock(&ns, "a");
    let queue = session.queue(&path);
    let holder = enqueue(&*queue, &ids).await;
    let waiter_order = enqueue_exclusive(&*queue, ids.next()).await;
    let next_holder = enqueue(&*queue, &ids).await;

    assert_eq!(remove_successor(&operator, &path, holder).await, Some(waiter_order));
    withdraw(&*queue, holder).await;
    assert_eq!(remove_successor(&operator, &path, holder).await, None);

    assert_eq!(attempts(&*queue).await, [next_holder]);
}

/// All steps. Waiters give up and are removed, while connections break and leaders die.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "too slow for the regular CI checks"]
async fn exclusion_holds_despite_removals_disconnects_and_leader_crashes() {
    let cluster = ZooKeeperCluster::start(server_logs::server_options()).await;
    let ns = namespace();
    let proxies = join_all(cluster.endpoints().iter().map(|endpoint| Proxy::start(endpoint))).await;
    let coordinators = join_all((0..5).map(|_| coordinator(proxies.iter().map(Proxy::endpoint), &ns))).await;
    let operator = raw_client(&cluster.endpoints().join(",")).await;
    let queue = lock(&ns, "a");

    let grants = Mutex::new(Grants::default());
    let is_over = AtomicBool::new(false);

    let contend = async |coordinator: &Coordinator| {
        for timeout in [TTL, TTL, Duration::from_millis(10)].into_iter().cycle() {
            if is_over.load(Ordering::Relaxed) {
                return;
            }
            // The test kills servers, so an outage is as expected as a busy lock.
            let Ok(guard) = coordinator.mutex("a").try_lock_for(timeout).await else { continue };
            if grants.lock().unwrap().record(guard.held()) % 4 == 0 {
                let removed = remove_successor(&operator, &queue, guard.held().attempt()).await;
                grants.lock().unwrap().removed.extend(removed);
            }
            tokio::task::yield_now().await;
        }
    };

    let more_grants = async || {
        let wanted = grants.lock().unwrap().count + 50;
        while grants.lock().unwrap().count < wanted {
            sleep(Duration::from_millis(5)).await;
        }
    };

    let inject_faults = async {
        for _ in 0..5 {
            for proxy in proxies.iter().cycle().take(6) {
                soon(more_grants()).await;
                // The events of this period are lost with the connection.
                proxy.drop_replies();
                sleep(Duration::from_millis(30)).await;
                proxy.heal();
            }

            soon(more_grants()).await;
            let leader = cluster.node(cluster.leader().await);
            leader.kill().await;
            leader.restart().await;
        }

        soon(more_grants()).await;
        is_over.store(true, Ordering::Relaxed);
    };

    // Two of the sessions have a second contender.
    let contenders = join_all(coordinators.iter().cycle().take(7).map(&contend));
    if let Err(panic) = AssertUnwindSafe(future::join(inject_faults, contenders)).catch_unwind().await {
        server_logs::save(&cluster, ns.as_str()).await;
        resume_unwind(panic);
    }
    assert!(grants.into_inner().unwrap().removed.len() > 100);
}
