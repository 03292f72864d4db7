//! The requests of a group's watchers, and loops that do not fit into a session.

use std::time::Duration;

use futures::future::join_all;
use leasehold_core::group::OwnedItem;
use leasehold_core::observability::{Alert, Alerts};
use leasehold_core::{Coordinator, ErrorKind, Held};
use leasehold_fixtures::servers::{ServerOptions, ZooKeeperServer};
use leasehold_fixtures::{long_timeout_builder, until};
use leasehold_testkit::proxy::Proxy;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::costs::received;
use crate::fixture::*;

#[tokio::test]
async fn watching_a_large_group_takes_few_requests() {
    const MEMBERS: usize = 100;
    let server = ZooKeeperServer::start(ServerOptions::default()).await;
    let proxy = Proxy::start(&server.endpoint()).await;
    let connect =
        async |endpoint: String| long_timeout_builder(backend(&endpoint)).ttl(TTL).connect().await.unwrap();
    let group = connect(server.endpoint()).await.group("a");
    let watcher = connect(proxy.endpoint()).await;

    let _members = join_all((0..MEMBERS).map(async |_| group.join("value").await.unwrap())).await;
    let mut stream = watcher.group("a").watch().unwrap();
    let mut wait_for =
        async |count| soon(async { while stream.next().await.unwrap().len() != count {} }).await;
    wait_for(MEMBERS).await;

    // A member that publishes a value and then leaves causes no listing of the names.
    until(async || {
        let joiner = group.join("value").await.unwrap();
        wait_for(MEMBERS + 1).await;
        let before = proxy.counts().reply_bytes;
        joiner.set_value("draining").await.unwrap();
        joiner.release().await.unwrap();
        wait_for(MEMBERS).await;
        proxy.counts().reply_bytes - before < 20 * MEMBERS
    })
    .await;

    // The members' own session watches its entries meanwhile.
    until(async || {
        let before = received(&server).await;
        let start = Instant::now();
        let joiner = group.join("value").await.unwrap();
        wait_for(MEMBERS + 1).await;
        joiner.release().await.unwrap();
        wait_for(MEMBERS).await;
        // This includes a comparison with the service.
        sleep(TTL / 3).await;
        received(&server).await - before <= 2 * 3 * start.elapsed().as_secs()
    })
    .await;
}

/// Runs the partition, and counts the owned items.
async fn run_partition(coordinator: &Coordinator, items: usize, owned: &watch::Sender<usize>) {
    // Long names fill a session with about 300 items.
    let partition = coordinator.group("a").partition((0..items).map(|item| format!("{item:%>200}")));
    let owned = owned.clone();
    let work = async move |item: OwnedItem| {
        owned.send_modify(|owned| *owned += 1);
        item.cancellation_token().cancelled().await;
        owned.send_modify(|owned| *owned -= 1);
        Ok(())
    };
    partition.unwrap().run(std::future::pending::<()>(), work).await.unwrap();
}

#[tokio::test]
async fn items_that_do_not_fit_in_one_session_are_claimed_when_a_member_joins() {
    const ITEMS: usize = 450;
    let builder = long_timeout_builder(backend(&server().await.endpoint())).namespace(namespace()).ttl(TTL);
    let builder = builder.request_timeout(Duration::from_secs(30));

    let alerts = watch::Sender::new(0);
    let owned = watch::Sender::new(0);
    let raised = alerts.clone();
    let hook = move |alert| {
        raised.send_modify(|count| *count += u32::from(matches!(alert, Alert::PartitionFull { .. })))
    };
    let first = builder.clone().alerts(Alerts::new(hook)).connect().await.unwrap();
    let second = builder.connect().await.unwrap();

    let observe = async {
        until(async || *alerts.borrow() > 0 && *owned.borrow() > ITEMS / 2).await;
        assert!(*owned.borrow() < ITEMS && !first.status().borrow().is_healthy());
        let recovered = until(async || *owned.borrow() == ITEMS && first.status().borrow().is_healthy());
        tokio::select! {
            () = recovered => {}
            () = run_partition(&second, ITEMS, &owned) => unreachable!("the second run has ended"),
        }
    };

    tokio::select! {
        () = observe => {}
        () = run_partition(&first, ITEMS, &owned) => unreachable!("the first run has ended"),
    }
}

#[tokio::test]
async fn a_leader_loop_waits_for_room_in_a_full_session() {
    let builder = long_timeout_builder(backend(&server().await.endpoint())).namespace(namespace()).ttl(TTL);
    let coordinator = builder.connect().await.unwrap();
    let long_name = |number: usize| format!("{number:%>200}");

    let mut guards = Vec::new();
    let refusal = loop {
        match coordinator.mutex(long_name(guards.len())).lock().await {
            Ok(guard) => guards.push(guard),
            Err(error) => break error,
        }
    };
    assert_eq!(refusal.kind(), ErrorKind::TooLarge);

    let election = coordinator.election(long_name(0));
    let make_room = async {
        until(async || coordinator.status().borrow().stalled_loops == 1).await;
        guards.clear();
        until(async || election.is_leader()).await;
    };
    let work = async |held: Held| held.unless_stopped(std::future::pending()).await?;
    election.lead(make_room, work).await.unwrap();
    assert!(guards.is_empty());
}
