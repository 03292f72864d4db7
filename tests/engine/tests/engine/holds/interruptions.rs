//! Early warnings, and runs of `Once` that are asked to stop.

use std::convert::Infallible;

use leasehold::admin::Recipe;
use leasehold::composite::{MultiLock, QuorumLock};
use leasehold::memory::MemoryService;
use leasehold::{Held, Hold, Lock};
use tokio::time::timeout;

use super::*;

#[tokio::test(start_paused = true)]
async fn the_early_warning_comes_by_the_margin_and_at_most_a_quarter_of_the_ttl() {
    for (margin, expected) in [(secs(1), secs(1)), (Duration::MAX, TTL / 4), (Duration::ZERO, Duration::ZERO)]
    {
        let (service, []) = service_with_nodes().await;
        let backend = service.backend();
        let node = node_over(&backend).await;
        let guard = node.mutex("one").lock().await.unwrap();
        assert!(timeout(TTL * 20, guard.expiring(margin)).await.is_err(), "a healthy session was warned");
        backend.cut();
        guard.expiring(margin).await;
        let (reason, took) = timed(guard.lost()).await;
        assert_eq!(reason, LossReason::DeadlinePassed);
        assert!(took <= expected && took + TICK >= expected, "{took:?} instead of {expected:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_early_warning_precedes_the_maximum_hold_by_at_most_its_half() {
    let (_service, [node]) = service_with_nodes().await;
    let mutex = node.mutex("one").max_hold(secs(30));
    for (margin, expected) in [(0, 30), (1, 29), (100, 15)] {
        assert_about(timed(mutex.lock().await.unwrap().expiring(secs(margin))).await.1, secs(expected));
        let guard = MultiLock::new().member("a", mutex.clone()).lock().await.unwrap();
        assert_about(timed(guard.expiring(secs(margin))).await.1, secs(expected));
    }
}

#[tokio::test(start_paused = true)]
async fn a_multi_lock_is_warned_by_any_member() {
    let (service, [sound]) = service_with_nodes().await;
    let backend = service.backend();
    let cut = node_over(&backend).await;
    let guard =
        MultiLock::new().member("a", sound.mutex("a")).member("b", cut.mutex("b")).lock().await.unwrap();
    backend.cut();
    guard.expiring(secs(1)).await;
    assert!(guard.is_held());
}

/// Runs `work`, and returns `true` if its completion was recorded.
async fn is_recorded(node: &Coordinator, reader: &Coordinator, work: impl AsyncFnOnce(Held)) -> bool {
    let work = |held| async {
        work(held).await;
        Ok::<_, Infallible>("")
    };
    let ran = node.once("nightly").run(work).await.map(drop).map_err(|error| error.kind());
    let is_recorded = reader.once("nightly").delete().await.unwrap();
    assert_eq!(ran, if is_recorded { Ok(()) } else { Err(ErrorKind::Interrupted) });
    is_recorded
}

/// Like `is_recorded`, with a shutdown after a second.
async fn is_recorded_in_shutdown(work: impl AsyncFnOnce(&Coordinator, Held)) -> bool {
    let (_service, [node, reader]) = service_with_nodes().await;
    let shutdown = async {
        sleep(secs(1)).await;
        node.shutdown(secs(20)).await.unwrap();
    };
    tokio::join!(is_recorded(&node, &reader, async |held| work(&node, held).await), shutdown).0
}

#[tokio::test(start_paused = true)]
async fn a_token_counts_wherever_the_work_takes_it() {
    let in_a_task = async |_: &Coordinator, held: Held| {
        tokio::spawn(async move { held.cancellation_token().cancelled().await }).await.unwrap();
    };
    let of_a_mutex = async |node: &Coordinator, _| {
        node.mutex("a").with(async |held| held.cancellation_token().cancelled().await).await.unwrap();
    };
    let of_a_multi_lock = async |node: &Coordinator, _| {
        let guard =
            MultiLock::new().member("a", node.mutex("a")).member("b", node.mutex("b")).lock().await.unwrap();
        guard.cancellation_token().cancelled().await;
    };
    assert!(!is_recorded_in_shutdown(in_a_task).await);
    assert!(!is_recorded_in_shutdown(of_a_mutex).await);
    assert!(!is_recorded_in_shutdown(of_a_multi_lock).await);
}

#[tokio::test(start_paused = true)]
async fn locks_without_a_token_and_tokens_without_a_shutdown_do_not_count() {
    let under_locks = async |node: &Coordinator, _| {
        let _guard =
            MultiLock::new().member("a", node.mutex("a")).member("b", node.mutex("b")).lock().await.unwrap();
        sleep(secs(2)).await;
    };
    let before_the_shutdown = async |_: &Coordinator, held: Held| drop(held.cancellation_token());
    assert!(is_recorded_in_shutdown(under_locks).await);
    assert!(is_recorded_in_shutdown(before_the_shutdown).await);
}

#[tokio::test(start_paused = true)]
async fn a_token_counts_whatever_has_cancelled_it() {
    let (_service, [node, second, reader]) = service_with_nodes().await;
    let node = &node;
    let reader = &reader;
    let stops = async |held: Held| held.cancellation_token().cancelled().await;
    let of_a_leader = |leader| is_recorded(node, reader, async move |_| stops(leader).await);
    assert_eq!(node.election("boss").lead(sleep(secs(1)), of_a_leader).await.unwrap(), Some(false));
    let of_a_lost_mutex = async |_| {
        let guard = node.mutex("a").max_hold(secs(5)).lock().await.unwrap();
        guard.cancellation_token().cancelled().await;
    };
    assert!(!is_recorded(node, reader, of_a_lost_mutex).await);
    let of_a_second_coordinator = async |_| {
        let mutex = second.mutex("a");
        let shutdown = async {
            sleep(secs(1)).await;
            second.shutdown(secs(20)).await.unwrap();
        };
        tokio::join!(mutex.with(stops), shutdown).0.unwrap();
    };
    assert!(!is_recorded(node, reader, of_a_second_coordinator).await);
    let of_a_released_mutex = async |_| {
        let stop = node.mutex("a").with(async |held| held.cancellation_token()).await.unwrap();
        assert!(stop.is_cancelled());
    };
    assert!(is_recorded(node, reader, of_a_released_mutex).await);
}

#[tokio::test(start_paused = true)]
async fn the_mark_of_an_inner_lock_covers_only_this_lock() {
    let finishing = async |held: Held| {
        held.cancellation_token().cancelled().await;
        held.mark_finished();
    };
    assert!(is_recorded_in_shutdown(async |node, _| node.mutex("a").with(finishing).await.unwrap()).await);
    for step_time in [Duration::ZERO, secs(2)] {
        let stops_after_a_step = async |node: &Coordinator, held: Held| {
            let step = async |inner: Held| {
                sleep(step_time).await;
                inner.mark_finished();
            };
            node.mutex("a").with(step).await.unwrap();
            held.cancellation_token().cancelled().await;
        };
        assert!(!is_recorded_in_shutdown(stops_after_a_step).await);
    }
}

#[tokio::test(start_paused = true)]
async fn the_token_of_an_enclosing_loop_counts_if_it_was_taken() {
    let (_service, [node, reader]) = service_with_nodes().await;
    for (takes_token, marks, expected) in [(true, false, false), (true, true, true), (false, false, true)] {
        let recorded = std::cell::RefCell::new(Vec::new());
        let work = async |outer: Held| {
            let _stop = takes_token.then(|| outer.cancellation_token());
            let job = async |held: Held| {
                sleep(secs(2)).await;
                marks.then(|| held.mark_finished());
            };
            let is_recorded = is_recorded(&node, &reader, job).await;
            recorded.borrow_mut().push(is_recorded);
        };
        node.election("boss").lead(sleep(secs(1)), work).await.unwrap();
        let partition = node.group("workers").partition(["a"]).unwrap();
        partition.run(sleep(secs(1)), |item| work(item.held().clone())).await.unwrap();
        assert_eq!(recorded.into_inner(), [expected; 2]);
    }
}

#[tokio::test(start_paused = true)]
async fn work_that_has_seen_a_release_request_is_not_recorded() {
    let (_service, [node, other]) = service_with_nodes().await;
    let ask = async || {
        assert_eq!(other.admin().ask_to_release(Recipe::Once, "nightly/", "ops").await.unwrap(), 1);
        sleep(secs(1)).await;
    };
    let awaited = async |held: Held| drop(tokio::join!(ask(), held.asked_to_release()));
    let polled = async |held: Held| {
        ask().await;
        assert!(held.is_asked_to_release());
    };
    assert!(!is_recorded(&node, &other, awaited).await);
    assert!(!is_recorded(&node, &other, polled).await);
    assert!(is_recorded(&node, &other, async |_| ask().await).await, "the work has ignored the request");
}

#[tokio::test(start_paused = true)]
async fn work_that_was_warned_is_not_recorded_even_if_renewals_recover() {
    let (service, [other]) = service_with_nodes().await;
    let backend = service.backend();
    let node = node_over(&backend).await;
    let warned = async |held: Held| {
        backend.cut();
        held.expiring(secs(2)).await;
        backend.heal();
        sleep(TTL).await;
    };
    assert!(!is_recorded(&node, &other, warned).await);
    assert!(!is_recorded(&node, &other, async |_| node.mutex("a").with(warned).await.unwrap()).await);
}

/// Returns three services, and a coordinator for each service.
async fn separate_nodes() -> (Vec<MemoryService>, Vec<Coordinator>) {
    let mut services = Vec::new();
    let mut nodes = Vec::new();
    for _ in 0..3 {
        let (service, [node]) = service_with_nodes().await;
        services.push(service);
        nodes.push(node);
    }
    (services, nodes)
}

/// Checks the token and the early warning of a lock on coordinators that the job does not use.
async fn only_requests_to_stop_count<L: Lock>(lock_over: impl Fn(&[Coordinator]) -> L) {
    let (_service, [node, reader]) = service_with_nodes().await;
    let (services, nodes) = separate_nodes().await;
    let lock = lock_over(&nodes);
    let released = async |_| {
        let guard = lock.lock().await.unwrap();
        let stop = guard.cancellation_token();
        let warning = guard.expiring(secs(1));
        drop(guard);
        tokio::join!(stop.cancelled(), warning);
    };
    assert!(is_recorded(&node, &reader, released).await);
    let lost = async |_| {
        let guard = lock.lock().await.unwrap();
        services.iter().for_each(MemoryService::expire_sessions);
        guard.cancellation_token().cancelled().await;
    };
    assert!(!is_recorded(&node, &reader, lost).await);
    let warned = async |_| {
        let guard = lock.lock().await.unwrap();
        services.iter().for_each(MemoryService::pause);
        guard.expiring(secs(2)).await;
        services.iter().for_each(MemoryService::resume);
    };
    assert!(!is_recorded(&node, &reader, warned).await);
    let shut_down = async |_| {
        let guard = lock.lock().await.unwrap();
        let stops = async move { guard.cancellation_token().cancelled().await };
        tokio::join!(stops, futures::future::join_all(nodes.iter().map(|node| node.shutdown(secs(5)))));
    };
    assert!(!is_recorded(&node, &reader, shut_down).await);
}

#[tokio::test(start_paused = true)]
async fn every_kind_of_lock_interrupts_a_run_but_not_by_its_release() {
    let labelled = |nodes: &[Coordinator]| ["a", "b", "c"].into_iter().zip(nodes.to_vec());
    only_requests_to_stop_count(|nodes| nodes[0].mutex("x")).await;
    only_requests_to_stop_count(|nodes| QuorumLock::new(labelled(nodes), "x").unwrap()).await;
    only_requests_to_stop_count(|nodes| {
        labelled(nodes).fold(MultiLock::new(), |lock, (label, node)| lock.member(label, node.mutex("x")))
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_after_the_release_of_an_inner_lock_does_not_count() {
    let work = async |node: &Coordinator, _| {
        node.mutex("a").with(async |held| drop(held.cancellation_token())).await.unwrap();
        sleep(secs(2)).await;
    };
    assert!(is_recorded_in_shutdown(work).await);
}

#[tokio::test(start_paused = true)]
async fn the_token_of_a_revoked_item_counts() {
    let (_service, [node, reader]) = service_with_nodes().await;
    let node = &node;
    let reader = &reader;
    let runs = &std::cell::Cell::new(0);
    let partition = node.group("workers").partition(["a"]).unwrap();
    let run = partition.run(sleep(secs(5)), async move |item| {
        assert!(!is_recorded(node, reader, async |_| item.cancellation_token().cancelled().await).await);
        runs.set(runs.get() + 1);
    });
    run.await.unwrap();
    assert_eq!(runs.get(), 1);
}
