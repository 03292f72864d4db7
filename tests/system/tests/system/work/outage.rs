//! A task that returns as soon as a guarded write fails, during an outage that the session
//! survives.

use std::collections::BTreeSet;
use std::time::Duration;

use leasehold::group::OwnedItem;
use leasehold::{BoxError, CancellationToken, Coordinator, Held};
use leasehold_fixtures::servers::{Server, Service};
use leasehold_testkit::soon;
use tokio::sync::watch;
use tokio::time::sleep;

use super::{OUTAGE, etcd, zookeeper};

const ITEMS: [&str; 4] = ["a", "b", "c", "d"];

/// The names of the locks under which a write has succeeded.
type Writers = watch::Sender<BTreeSet<String>>;

async fn save_positions(coordinator: Coordinator, held: Held, writers: Writers) -> Result<(), BoxError> {
    let position = coordinator.register(held.name());
    loop {
        position.write_held(&held, "4711").await?;
        writers.send_modify(|names| names.extend([held.name().to_owned()]));
        held.unless_stopped(sleep(Duration::from_millis(200))).await?;
    }
}

async fn assert_writes_resume<S: Service>((server, url): (Server<S>, String)) {
    let coordinator = leasehold::connect(&url).await.unwrap();
    let writers = Writers::default();
    let shutdown = CancellationToken::new();

    let election = coordinator.election("boss");
    let leading = election
        .lead(shutdown.cancelled(), |held| save_positions(coordinator.clone(), held, writers.clone()));
    let partition = coordinator.group("shards").partition(ITEMS).unwrap();
    let running = partition.run(shutdown.cancelled(), {
        let coordinator = coordinator.clone();
        let writers = writers.clone();
        move |item: OwnedItem| save_positions(coordinator, item.held().clone(), writers)
    });

    let all_write = async || {
        writers.send_modify(BTreeSet::clear);
        soon(writers.subscribe().wait_for(|names| names.len() == ITEMS.len() + 1)).await.map(drop).unwrap();
    };
    let faults = async {
        all_write().await;
        server.kill().await;
        sleep(OUTAGE).await;
        server.restart().await;
        all_write().await;
        shutdown.cancel();
        Ok(())
    };
    tokio::try_join!(leading, running, faults).unwrap();

    let status = coordinator.status().borrow();
    assert!(status.last_failure.is_some() || status.last_loss.is_some(), "the outage had no effect");
}

#[tokio::test]
async fn leader_loop_and_partitioned_work_resume_after_an_etcd_restart() {
    assert_writes_resume(etcd(30).await).await;
}

#[tokio::test]
async fn leader_loop_and_partitioned_work_resume_after_a_zookeeper_restart() {
    assert_writes_resume(zookeeper(30).await).await;
}
