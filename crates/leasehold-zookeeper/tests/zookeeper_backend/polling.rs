//! A session that has used up its watch budget polls instead.

use std::time::Duration;

use futures::future::try_join_all;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt, TryFutureExt};
use leasehold_core::backend::{
    AttemptIds, Contenders, KeyKind, KeyPath, LockBackend, QueueScope, WatchTarget,
};
use leasehold_core::config::Namespace;
use leasehold_fixtures::contract::spawn_watch;
use leasehold_fixtures::servers::{ServerOptions, ZooKeeperServer};
use leasehold_fixtures::until;
use leasehold_testkit::TEST_TIMEOUT;
use leasehold_testkit::proxy::Proxy;
use tokio::time::{Instant, sleep, timeout};

use crate::fixture::*;
use crate::request_log::{Request, RequestLog};
use crate::round_trips::server_without_persistent_watches;

#[tokio::test]
async fn polling_waiters_see_changes_made_during_a_disconnection() {
    let server = server().await;
    let proxy = Proxy::start(&server.endpoint()).await;
    let ns = namespace();
    let ids = AttemptIds::new().unwrap();
    let writer = open(&server.endpoint(), &ns).await;
    let session = open(&proxy.endpoint(), &ns).await;
    let register = |name: &str| KeyPath::new(&ns, KeyKind::Register, name).unwrap();

    let padding: Vec<_> = many(&ns, KeyKind::Mutex).iter().map(|path| session.queue(path)).collect();
    let created = WatchTarget::Queue { revision: 0 };
    let mut using_the_budget =
        try_join_all(padding.iter().map(|queue| queue.wait(QueueScope::Whole, created)));

    // These paths are longer than the padding, so they don't fit into what is left of the budget.
    let occupied = lock(&ns, &"o".repeat(200));
    let missing = lock(&ns, &"m".repeat(200));
    let unwritten = register(&"u".repeat(200));
    let holder = enqueue(&*writer.queue(&occupied), &ids).await;
    let queue = session.queue(&occupied);
    let missing_queue = session.queue(&missing);
    let revision = read_queue(&*queue).await.1;

    // On a busy machine, the padding can take a while to use up the budget.
    let give_up_at = Instant::now() + TEST_TIMEOUT;
    let waits = loop {
        assert!(timeout(Duration::from_secs(3), &mut using_the_budget).await.is_err());

        let mut waits = try_join_all([
            queue.wait(QueueScope::Whole, entry_target(holder)).map_ok(drop).boxed(),
            queue.wait(QueueScope::Whole, WatchTarget::Queue { revision }).map_ok(drop).boxed(),
            missing_queue.wait(QueueScope::Whole, WatchTarget::Queue { revision: 0 }).map_ok(drop).boxed(),
            session.register_changed(&unwritten, 0),
        ]);
        assert!(stays_pending(&mut waits).await);

        let watched_paths = server.four_letter("wchp").await;
        if !watched_paths.contains(occupied.as_str()) {
            break waits;
        }
        assert!(Instant::now() < give_up_at, "the entry still gets a watch");
    };

    // Make one round of polling fail.
    proxy.hold_requests();
    sleep(Duration::from_millis(1_500)).await;
    proxy.reset();
    withdraw(&*writer.queue(&occupied), holder).await;
    enqueue(&*writer.queue(&missing), &ids).await;
    written(writer.write(&unwritten, write("value")).await);
    proxy.heal();

    soon(waits).await.unwrap();
}

/// Far more long paths than fit into the budget.
const MANY: usize = 900;

fn many(ns: &Namespace, kind: KeyKind) -> Vec<KeyPath> {
    (0..MANY).map(|number| KeyPath::new(ns, kind, &format!("{number:0150}")).unwrap()).collect()
}

/// Drives `waits` until several rounds of polling take far fewer requests than there are waits.
async fn wait_until_quiet(log: &RequestLog, waits: &mut (impl Future + Unpin)) {
    soon(async {
        let mut has_started = false;
        loop {
            assert!(timeout(Duration::from_secs(3), &mut *waits).await.is_err(), "a wait has ended");

            let requests = log.take().len();
            if has_started && requests < MANY / 5 {
                return;
            }
            has_started |= requests > 0;
        }
    })
    .await;
}

async fn many_registers_are_cheap_and_leave_room_for_locks(server: &ZooKeeperServer, is_read_only: bool) {
    let log = RequestLog::start(server.endpoint()).await;
    let ns = namespace();
    let writer = open(&server.endpoint(), &ns).await;
    let session = if is_read_only {
        backend(&log.endpoint).open_read_only(options(&ns)).await.unwrap()
    } else {
        open(&log.endpoint, &ns).await
    };
    let registers = many(&ns, KeyKind::Register);
    let mut waits: FuturesUnordered<_> =
        registers.iter().map(|path| session.register_changed(path, 0)).collect();

    wait_until_quiet(&log, &mut waits.next()).await;

    if !is_read_only {
        let busy = lock(&ns, &"o".repeat(200));
        let holder = enqueue(&*writer.queue(&busy), &AttemptIds::new().unwrap()).await;
        let _waiter = spawn_watch(session.queue(&busy), holder);
        // A waiter without a watch would only ask for the node's stat.
        until(async || log.take().contains(&Request::GetData)).await;
    }

    for register in [&registers[0], &registers[MANY / 2], &registers[MANY - 1]] {
        written(writer.write(register, write("value")).await);
        soon(waits.next()).await.unwrap().unwrap();
    }
    assert!(stays_pending(&mut waits.next()).await);
}

#[tokio::test]
async fn registers_beyond_the_budget_share_a_watch() {
    many_registers_are_cheap_and_leave_room_for_locks(server().await, false).await;
}

#[tokio::test]
async fn a_read_only_client_does_not_poll_each_register() {
    many_registers_are_cheap_and_leave_room_for_locks(server().await, true).await;
}

#[tokio::test]
async fn registers_are_polled_in_batches_without_persistent_watches() {
    let server = server_without_persistent_watches().await;
    many_registers_are_cheap_and_leave_room_for_locks(&server, false).await;
}

#[tokio::test]
async fn a_shared_watch_reports_changes_during_and_after_a_disconnection() {
    let server = server().await;
    let log = RequestLog::start(server.endpoint()).await;
    let proxy = Proxy::start(&log.endpoint).await;
    let ns = namespace();
    let writer = open(&server.endpoint(), &ns).await;
    let session = open(&proxy.endpoint(), &ns).await;
    let registers = many(&ns, KeyKind::Register);
    let mut waits: FuturesUnordered<_> =
        registers.iter().map(|path| session.register_changed(path, 0)).collect();
    wait_until_quiet(&log, &mut waits.next()).await;

    proxy.reset();
    written(writer.write(&registers[MANY - 1], write("during")).await);
    proxy.heal();
    soon(waits.next()).await.unwrap().unwrap();

    wait_until_quiet(&log, &mut waits.next()).await;
    written(writer.write(&registers[MANY - 2], write("after")).await);
    soon(waits.next()).await.unwrap().unwrap();
}

/// Servers before 3.9.7 have no limit on multi-reads.
#[tokio::test]
async fn queues_beyond_the_budget_are_polled_in_batches_despite_a_low_limit_on_multi_reads() {
    let server =
        ZooKeeperServer::start(ServerOptions::default().arg("-Dzookeeper.multiRead.maxOps=100")).await;
    let log = RequestLog::start(server.endpoint()).await;
    let ids = AttemptIds::new().unwrap();

    for scope in [QueueScope::Whole, QueueScope::Observed] {
        let ns = namespace();
        let writer = open(&server.endpoint(), &ns).await;
        let session = open(&log.endpoint, &ns).await;
        let groups = many(&ns, KeyKind::Group);
        let wait_for_a_member = async |path| {
            let queue = session.queue(path);
            loop {
                let mut empty_at = None;
                let mut look = |all: &Contenders| empty_at = all.is_empty().then(|| all.revision());
                queue.view(scope, &mut look).await.unwrap();
                let Some(revision) = empty_at else { return };
                queue.wait(scope, WatchTarget::Queue { revision }).await.unwrap();
            }
        };
        let mut waits: FuturesUnordered<_> = groups.iter().map(wait_for_a_member).collect();

        wait_until_quiet(&log, &mut waits.next()).await;

        for group in [&groups[0], &groups[MANY - 1]] {
            enqueue(&*writer.queue(group), &ids).await;
            soon(waits.next()).await.unwrap();
        }
        drop(waits);
        session.close().await;
    }
}
