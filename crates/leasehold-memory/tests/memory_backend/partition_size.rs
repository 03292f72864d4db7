//! The CPU time of a large partition. The memory service shows it without the cost of a network.

use std::future::pending;
use std::time::Duration;

use leasehold_core::group::OwnedItem;
use leasehold_memory::MemoryService;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

/// Returns the CPU time of this thread in nanoseconds.
fn cpu_time() -> f64 {
    let stats = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap();
    stats.split(' ').next().unwrap().parse().unwrap()
}

/// Lets a second member join, and returns the CPU time for each item that moves.
async fn cost_of_a_move(items: usize) -> f64 {
    let service = MemoryService::with_tokio_time();
    // The numbers of owned items and of acquisitions.
    let counts = watch::Sender::new((0, 0));
    let mut members = JoinSet::new();

    let mut join = async || {
        let coordinator = service.backend().connect().await.unwrap();
        let partition =
            coordinator.group("a").partition((0..items).map(|item| format!("tenant-{item}"))).unwrap();
        let counts = counts.clone();
        members.spawn(async move {
            let work = async move |item: OwnedItem| {
                counts.send_modify(|(owned, starts)| {
                    *owned += 1;
                    *starts += 1;
                });
                item.cancellation_token().cancelled().await;
                counts.send_modify(|(owned, _)| *owned -= 1);
                Ok(())
            };
            partition.run(pending::<()>(), work).await
        });
        sleep(Duration::from_secs(1)).await;
    };

    join().await;
    let before = cpu_time();
    assert_eq!(*counts.borrow(), (items, items));

    join().await;
    let used = cpu_time() - before;
    let (owned, starts) = *counts.borrow();
    assert!(owned == items && starts > items * 4 / 3, "{owned} owned, {starts} acquisitions");

    members.shutdown().await;
    sleep(Duration::from_secs(60)).await;
    used / (starts - items) as f64
}

#[tokio::test(start_paused = true)]
#[ignore = "compares CPU times"]
async fn rebalancing_cost_per_item_stays_flat_up_to_ten_thousand_items() {
    let ratio = cost_of_a_move(10_000).await / cost_of_a_move(1_250).await;
    println!("a move costs {ratio:.2} times as much with 8 times the items");
    assert!(ratio < 2.5, "{ratio}");
}
