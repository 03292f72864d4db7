//! The number of requests sent by holders and waiters.

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use crate::fixture::*;

fn lists_queue(request: &str) -> bool {
    request.starts_with("GET") && request.contains("leasehold%2Fparent")
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn an_uncontended_lock_costs_one_create_one_patch_one_listing_and_one_delete() {
    let fixture = Fixture::new().await;
    let coordinator = fixture.connect(fixture.via_gateway(), HOUR).await;
    fixture.gateway.take_requests();
    join_all((0..20).map(async |name| {
        coordinator.mutex(name.to_string()).lock().await.unwrap().release().await.unwrap()
    }))
    .await;

    // If the machine stalls, the watch is replaced, which lists the whole prefix.
    let mut requests = fixture.gateway.take_requests();
    requests.retain(|line| lists_queue(line) || !line.contains("labelSelector"));
    let count = |method| requests.iter().filter(|line| line.starts_with(method)).count();
    assert_eq!(["POST", "PATCH", "DELETE", "GET"].map(count), [20; 4], "{requests:#?}");
    assert_eq!(requests.iter().filter(|line| lists_queue(line)).count(), 20, "{requests:#?}");
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn a_waiter_neither_polls_nor_reads_from_the_api_server_cache() {
    let fixture = Fixture::new().await;
    let holder = fixture.connect(fixture.direct(), TTL).await;
    let waiter = fixture.connect(fixture.via_gateway(), HOUR).await;

    let began = Instant::now();
    let (guard, waiting) = busy_lock("a", &holder, &waiter).await;
    waiter.register("r").read().await.unwrap();
    sleep(TTL / 2).await;
    let requests = fixture.gateway.take_requests();
    assert!(
        requests.iter().all(|line| line.contains("resourceVersion") == line.contains("watch=true")),
        "{requests:#?}"
    );

    sleep(TTL * 3 / 2).await;
    guard.release().await.unwrap();
    let _guard = granted(waiting).await;

    // The queue is listed to confirm the grant, and to report a long wait: after 10 s, 20 s, 40 s
    // and so on.
    let requests = fixture.gateway.take_requests();
    let reports = 1 + (began.elapsed().as_secs() / 10).ilog2() as usize;
    assert!(requests.len() <= 1 + reports, "{requests:#?}");
    assert!(requests.iter().all(|line| lists_queue(line)), "{requests:#?}");
}
