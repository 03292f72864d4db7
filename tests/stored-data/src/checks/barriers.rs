//! Barriers, latches and double barriers.

use std::pin::pin;
use std::sync::Arc;

use leasehold_core::Coordinator;
use leasehold_core::backend::LockBackend;
use leasehold_testkit::soon;

use super::opened_at;
use crate::client::Client;
use crate::contents::{DOUBLE_BARRIER, LATCH, LIFTED_BARRIER, SET_BARRIER};

pub(super) async fn states_match(coordinator: &Coordinator) {
    assert!(coordinator.barrier(SET_BARRIER).is_set().await.unwrap());
    assert!(!coordinator.barrier(LIFTED_BARRIER).is_set().await.unwrap());
    assert_eq!(coordinator.latch(LATCH, 3).count().await.unwrap(), 2);
}

pub(super) async fn a_set_barrier_blocks_until_lifted(backend: &Arc<dyn LockBackend>) {
    let client = Client::connect(backend, opened_at()).await;
    let barrier = client.coordinator.barrier(SET_BARRIER);

    let mut waiter = pin!(barrier.wait());
    tokio::select! {
        biased;
        passed = &mut waiter => panic!("the set barrier did not block: {passed:?}"),
        () = soon(client.until_waiting()) => {}
    }

    barrier.lift().await.unwrap();
    soon(waiter).await.unwrap();
    client.close().await;
}

pub(super) async fn the_latch_continues_its_count(coordinator: &Coordinator) {
    let latch = coordinator.latch(LATCH, 3);

    assert_eq!(latch.count_down().await.unwrap(), 1);
    assert_eq!(latch.count_down().await.unwrap(), 0);
    soon(latch.wait()).await.unwrap();
}

pub(super) async fn the_double_barrier_continues_its_rounds(coordinator: &Coordinator) {
    let party = async || {
        let guard = coordinator.double_barrier(DOUBLE_BARRIER, 2).enter().await.unwrap();
        let round = guard.round();
        guard.leave().await.unwrap();
        round
    };

    let rounds = soon(async { tokio::join!(party(), party()) }).await;

    assert_eq!(rounds, (2, 2));
}
