//! If a ZooKeeper leader's followers see their connections reset, they elect a new leader at once.
//! The old one, which has heard nothing, keeps answering `sync` for `syncLimit` ticks, while its
//! successor expires the sessions that stayed with it.

use std::time::Duration;

use leasehold_core::backend::{Clock, Liveness, Timestamp};
use leasehold_core::{Coordinator, ErrorKind, Held, MutexGuard};
use leasehold_fixtures::long_timeout_builder;
use leasehold_fixtures::network::Network;
use leasehold_fixtures::servers::{ServerOptions, ZooKeeperCluster};
use leasehold_zookeeper::{ZooKeeperBackend, ZooKeeperConfig};

use super::fixture::soon;

const TICK: Duration = Duration::from_millis(500);

/// Lets the old leader serve for 20 s, which is much longer than an election and a TTL.
const SYNC_LIMIT: &str = "syncLimit=40";

const TTL: Duration = Duration::from_secs(4);

async fn coordinator(endpoint: &str) -> Coordinator {
    let backend = ZooKeeperBackend::new(ZooKeeperConfig::new([endpoint]).tick(TICK)).unwrap();
    long_timeout_builder(backend).ttl(TTL).connect().await.unwrap()
}

/// Acquires the lock, even if an election or a busy machine costs the coordinator its session.
async fn lock(coordinator: &Coordinator) -> MutexGuard {
    loop {
        let error = match coordinator.mutex("a").lock().await {
            Ok(guard) => return guard,
            Err(error) => error,
        };
        let is_transient =
            matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::Indeterminate | ErrorKind::Lost);
        assert!(is_transient, "{error:?}");
        tokio::time::sleep(TICK).await;
    }
}

/// Waits until the holder's session is lost, and returns the last deadline that it had. Returns
/// `None` if the session was lost from the start.
async fn last_deadline(held: &Held) -> Option<Timestamp> {
    let mut states = held.liveness().subscribe();
    let mut deadline = None;
    loop {
        match *states.borrow_and_update() {
            Liveness::Live { until } | Liveness::Suspect { until } => deadline = Some(until),
            Liveness::Lost(_) => return deadline,
        }
        states.changed().await.unwrap();
    }
}

/// A busy machine can't fail this test, because a delay only makes the grant later or the deadline
/// earlier.
#[tokio::test]
#[ignore = "needs root"]
async fn deadline_on_a_deposed_leader_precedes_the_next_grant() {
    let network = Network::start(3);
    let options = ServerOptions::default().network(&network).tick_time(TICK).config_line(SYNC_LIMIT);
    let cluster = ZooKeeperCluster::start(options).await;
    let old = cluster.leader().await;
    let holding = coordinator(&cluster.node(old).endpoint()).await;
    let waiting = coordinator(&cluster.node((old + 1) % 3).endpoint()).await;
    let held = soon(lock(&holding)).await;

    let clock = Clock::system();
    let reset_at = clock.now();
    let next_grant = async {
        network.peers(old).for_each(|peer| network.reset_one_way(peer, old));
        let _next = lock(&waiting).await;
        clock.now()
    };
    let (deadline, granted_at) = tokio::join!(biased; soon(last_deadline(&held)), soon(next_grant));

    let deadline = deadline.unwrap_or(reset_at).saturating_since(reset_at);
    let granted = granted_at.saturating_since(reset_at);
    println!("after the reset: deadline at {deadline:?}, next grant at {granted:?}");
    assert!(deadline <= granted, "the lock had two holders for {:?}", deadline - granted);
}
