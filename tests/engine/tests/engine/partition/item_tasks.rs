//! When the task for an item stops and starts again.

use std::future::pending;
use std::time::Duration;

use leasehold::Coordinator;
use leasehold::group::Partition;
use leasehold::memory::{Fault, Operation};
use leasehold_core::backend::KeyKind;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::fixture::*;

/// How long the work takes to stop.
const STOP_TIME: Duration = Duration::from_secs(5);

/// Starts a member with one item. The receiver shows whether that item's work is running.
async fn start_member(coordinator: &Coordinator) -> (Partition, watch::Receiver<bool>) {
    let partition = coordinator.group("workers").partition(["a"]).unwrap().settling_time(Duration::ZERO);
    let (running, is_running) = watch::channel(false);

    let member = partition.clone();
    tokio::spawn(async move {
        let work = member.run(pending::<()>(), async move |item| {
            running.send_replace(true);
            item.cancellation_token().cancelled().await;
            sleep(STOP_TIME).await;
            running.send_replace(false);
            Ok(())
        });
        work.await.unwrap();
    });

    sleep(TTL).await;
    assert!(*is_running.borrow());
    (partition, is_running)
}

#[tokio::test(start_paused = true)]
async fn an_item_that_is_added_back_while_it_is_stopping_starts_again() {
    let (_service, [coordinator]) = setup().await;
    let (partition, is_running) = start_member(&coordinator).await;

    partition.set_items(Vec::<&str>::new()).unwrap();
    sleep(secs(1)).await;
    partition.set_items(["a"]).unwrap();
    sleep(STOP_TIME * 2).await;

    assert!(*is_running.borrow());
}

/// The other members can't see this member's claims any more, and will queue for its items.
#[tokio::test(start_paused = true)]
async fn a_removed_member_gives_up_its_items_even_if_it_cannot_rejoin() {
    let (service, [coordinator]) = setup().await;
    let (_partition, is_running) = start_member(&coordinator).await;

    inject(&service, Operation::Enqueue, Fault::Deny);
    service.remove_queue(&leasehold_fixtures::contract::path(KeyKind::Group, "workers"));
    sleep(STOP_TIME * 2).await;

    assert!(!*is_running.borrow());
}
