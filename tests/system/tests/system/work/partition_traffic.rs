//! A partition's traffic when a member leaves. The guide's "Scaling" page quotes the printed
//! figures.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use leasehold::CancellationToken;
use leasehold::admin::Recipe;
use leasehold::group::OwnedItem;
use leasehold_fixtures::servers::{Server, Service};
use leasehold_fixtures::until_within;
use leasehold_testkit::proxy::Proxy;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::{etcd, zookeeper};

const ITEMS_PER_MEMBER: usize = 20;
const TTL_SECONDS: u64 = 30;

/// The timeout for starting all members at once. They share a single driver thread.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(600);

/// The period of a session's renewals and checks.
const PERIOD: Duration = Duration::from_secs(TTL_SECONDS / 3);

/// Returns the total traffic caused by a member leaving, minus the idle traffic.
async fn rebalancing_bytes<S: Service>((server, url): (Server<S>, String), members: usize) -> usize {
    let proxy = Proxy::start(&server.endpoint()).await;
    let proxied_url = url.replace(&server.endpoint(), &proxy.endpoint());
    let bytes = || proxy.counts().request_bytes + proxy.counts().reply_bytes;

    let items = members * ITEMS_PER_MEMBER;
    let running = Arc::new(());
    let admin = leasehold::connect(&url).await.unwrap().admin();
    let wait_until_even = async |count: usize| {
        let even = items / count..=items.div_ceil(count);
        until_within(STARTUP_TIMEOUT, async || {
            let listed = admin.contenders(Recipe::Group, "a").await.unwrap();
            let shares: Vec<_> = listed.into_iter().filter_map(|member| member.details?.claims).collect();
            shares.len() == count && shares.iter().all(|share| even.contains(&share.count))
        })
        .await;
        until_within(STARTUP_TIMEOUT, async || Arc::strong_count(&running) == items + 1).await;
    };

    let mut runs = JoinSet::new();
    let mut stops = Vec::new();
    for _ in 0..members {
        let coordinator = leasehold::connect(&proxied_url).await.unwrap();
        let partition =
            coordinator.group("a").partition((0..items).map(|item| format!("tenant-{item}"))).unwrap();
        let stop = CancellationToken::new();
        stops.push(stop.clone());

        let running = Arc::downgrade(&running);
        let work = async move |item: OwnedItem| {
            let _running = running.upgrade();
            item.unless_stopped(pending()).await?
        };
        runs.spawn(async move { partition.settling_time(Duration::ZERO).run(stop.cancelled(), work).await });
    }
    wait_until_even(members).await;
    sleep(2 * PERIOD).await;

    let before = bytes();
    sleep(PERIOD).await;
    let at_rest = bytes() - before;

    let before = bytes();
    let left_at = Instant::now();
    stops[0].cancel();
    wait_until_even(members - 1).await;
    sleep(PERIOD.checked_sub(left_at.elapsed()).expect("rebalancing takes less than a period")).await;

    let of_leave = bytes() - before - at_rest;
    println!("{members} members: {of_leave} bytes for a leave, and {at_rest} per {PERIOD:?} at rest");
    of_leave
}

/// Among 100 members, as many members write as among 20, and five times as many read.
fn assert_linear(of_20: usize, of_100: usize) {
    assert!(of_100 <= 10 * of_20, "{of_20} bytes with 20 members, and {of_100} with 100");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs minutes on an idle machine"]
async fn rebalancing_traffic_scales_linearly_on_etcd() {
    let of_20 = rebalancing_bytes(etcd(TTL_SECONDS).await, 20).await;
    let of_100 = rebalancing_bytes(etcd(TTL_SECONDS).await, 100).await;
    assert_linear(of_20, of_100);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs minutes on an idle machine"]
async fn rebalancing_traffic_scales_linearly_on_zookeeper() {
    let of_20 = rebalancing_bytes(zookeeper(TTL_SECONDS).await, 20).await;
    let of_100 = rebalancing_bytes(zookeeper(TTL_SECONDS).await, 100).await;
    assert_linear(of_20, of_100);
}
