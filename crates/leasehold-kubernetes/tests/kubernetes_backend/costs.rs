//! The number of requests sent by holders, waiters and batched reads.

use std::sync::Arc;

use futures_util::future::join_all;
use leasehold_core::backend::{AttemptIds, BatchRead, Fingerprint, KeyKind, LockBackend, Recency, Session};
use leasehold_fixtures::contract::{
    enqueue, filled_register, held_locks, lock, register, session_options, unanswered, written_registers,
};
use leasehold_kubernetes::{KubernetesBackend, KubernetesConfig};
use leasehold_testkit::TEST_TIMEOUT;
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

/// Opens a session and a read-only connection through the gateway.
async fn session_and_reader(fixture: &Fixture) -> [Arc<dyn Session>; 2] {
    let config = KubernetesConfig::new(&fixture.namespace).kubeconfig(fixture.via_gateway());
    let backend = KubernetesBackend::new(config).unwrap();
    let options = || session_options(HOUR, TEST_TIMEOUT);
    [backend.open_session(options()).await.unwrap(), backend.open_read_only(options()).await.unwrap()]
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn a_batch_costs_one_listing_for_queues_and_one_for_hashed_registers() {
    let fixture = Fixture::new().await;
    let [session, reader] = session_and_reader(&fixture).await;
    let mut reads = held_locks(&*session, 20).await;
    reads.extend(written_registers(&*session, KeyKind::Once, 20).await);

    for session in [&session, &reader] {
        assert_eq!(unanswered(&**session, &reads).await, [0_usize; 0]);

        fixture.gateway.take_requests();
        session.read_batch(&reads, Recency::Current).await.unwrap();
        let requests = fixture.gateway.take_requests();
        assert_eq!(requests.iter().filter(|line| lists_queue(line)).count(), 2, "{requests:#?}");
    }
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn a_batch_of_single_entries_does_not_list_the_other_waiters() {
    let fixture = Fixture::new().await;
    let [session, _] = session_and_reader(&fixture).await;
    let [other, _] = session_and_reader(&fixture).await;
    let ids = AttemptIds::new().unwrap();
    held_locks(&*other, 1).await;

    let mut reads = Vec::new();
    for number in 0..8 {
        let queue = lock(&format!("{number:04}"));
        let predecessor = enqueue(&*other.queue(&queue), &ids).await;
        enqueue(&*session.queue(&queue), &ids).await;
        reads.push(BatchRead::Entry(queue, predecessor));
    }

    assert_eq!(unanswered(&*session, &reads).await, [0]);
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn a_fingerprint_with_another_prefix_does_not_match() {
    let fixture = Fixture::new().await;
    let sessions = session_and_reader(&fixture).await;
    let seen = filled_register(&*sessions[0], &register("r"), 5_000).await;
    let other = Fingerprint { prefix: "b".into(), ..seen.clone() };

    for session in sessions {
        assert!(session.register_matches(&register("r"), &seen).await.unwrap());
        assert!(!session.register_matches(&register("r"), &other).await.unwrap());
    }
}
