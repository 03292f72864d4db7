//! The requests of grants and of waiters.

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use crate::support::*;

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn a_grant_is_a_creation_a_stamp_and_a_deletion() {
    let place = Place::new().await;
    let node = place.connect(place.via_gateway(), HOUR).await;
    place.gateway.take_requests();
    join_all(
        (0..20).map(async |name| node.mutex(name.to_string()).lock().await.unwrap().release().await.unwrap()),
    )
    .await;
    // A pause of the machine counts as a silence of the watch, which costs a listing.
    let mut requests = place.gateway.take_requests();
    requests.retain(|line| !line.contains("labelSelector"));
    let count = |method| requests.iter().filter(|line| line.starts_with(method)).count();
    assert_eq!(["POST", "PATCH", "DELETE", "GET"].map(count), [20, 20, 20, 0], "{requests:#?}");
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn a_waiter_sends_only_upkeep_and_no_read_can_be_stale() {
    let place = Place::new().await;
    let holder = place.connect(place.direct(), TTL).await;
    let waiter = place.connect(place.via_gateway(), HOUR).await;

    let began = Instant::now();
    let (guard, waiting) = busy_lock("a", &holder, &waiter).await;
    waiter.register("r").read().await.unwrap();
    sleep(TTL / 2).await;
    let requests = place.gateway.take_requests();
    assert!(
        requests.iter().all(|line| line.contains("resourceVersion") == line.contains("watch=true")),
        "{requests:#?}"
    );

    sleep(TTL * 3 / 2).await;
    guard.release().await.unwrap();
    let _guard = granted(waiting).await;

    // Only the reports of a long wait list the queue: after 10 s, 20 s, 40 s and so on.
    let requests = place.gateway.take_requests();
    let reports = 1 + (began.elapsed().as_secs() / 10).ilog2() as usize;
    let lists_queue = |line: &String| line.starts_with("GET") && line.contains("leasehold%2Fparent");
    assert!(requests.len() <= reports && requests.iter().all(lists_queue), "{requests:#?}");
}
