//! An etcd member without a quorum serves no transactions and renews no leases. A leader may still
//! renew leases until it steps down.

use std::time::{Duration, Instant};

use etcd_client::{Client, GetOptions};
use leasehold_core::{Coordinator, LossReason};
use leasehold_etcd::{EtcdBackend, EtcdConfig};
use leasehold_fixtures::network::Network;
use leasehold_fixtures::servers::{EtcdCluster, ServerOptions};

use super::fixture::*;

const TTL: Duration = Duration::from_secs(3);

/// The maximum time for etcd to replace a lost leader, with the default election timeout of 1 s.
const ELECTION: Duration = Duration::from_secs(3);

#[derive(Clone, Copy)]
enum MemberRole {
    Leader,
    Follower,
}

async fn coordinator(endpoint: &str) -> Coordinator {
    let config = EtcdConfig::new([endpoint]);
    Coordinator::builder(EtcdBackend::new(config).unwrap()).ttl(TTL).connect().await.unwrap()
}

/// Isolates the member that serves the holder and a waiter. A second waiter uses a healthy member.
async fn check_isolated_member(role: MemberRole) {
    let network = Network::start(3);
    let cluster = EtcdCluster::start(ServerOptions::default().network(&network)).await;
    let leader = cluster.leader().await;
    let isolated = match role {
        MemberRole::Leader => leader,
        MemberRole::Follower => (leader + 1) % 3,
    };
    let near = cluster.node(isolated).endpoint();
    let far = cluster.node((leader + 2) % 3).endpoint();

    let recorder = recorder();
    let holding = coordinator(&near).await;
    let near_waiting = coordinator(&near).await;
    let far_waiting = coordinator(&far).await;

    let held = lock(&recorder, "holder", holding.mutex("a")).await;
    // Wait past the sessions' initial deadlines.
    tokio::time::sleep(TTL).await;
    assert!(held.is_held());

    let began = Instant::now();
    let near_next = async {
        let next = lock(&recorder, "near waiter", near_waiting.mutex("a")).await;
        let granted = began.elapsed();
        next.release().await;
        granted
    };

    let far_next = async {
        let next = lock(&recorder, "far waiter", far_waiting.mutex("a")).await;
        let granted = began.elapsed();
        // The near waiter must not be granted during this hold, whatever its queue position.
        tokio::time::sleep(TTL).await;
        assert!(next.is_held());
        network.heal();
        next.release().await;
        granted
    };

    let loss = async {
        // Let both waiters enqueue, the near waiter first.
        tokio::time::sleep(TTL / 6).await;
        let isolated_at = Instant::now();
        network.isolate(isolated);
        assert_eq!(held.lost().await, LossReason::DeadlinePassed);
        (began.elapsed(), isolated_at.elapsed())
    };

    let (near_granted, far_granted, (lost, lost_after)) = tokio::join!(near_next, far_next, loss);
    println!(
        "lost {lost_after:?} after the partition, at {lost:?}; far waiter at {far_granted:?}, near waiter at {near_granted:?}"
    );

    let stale = match role {
        MemberRole::Follower => Duration::ZERO,
        // The old leader confirms renewals until it steps down. The new leader compensates by
        // extending the leases.
        MemberRole::Leader => ELECTION,
    };
    assert!(lost_after < TTL + stale, "{lost_after:?}");
    assert!(lost < far_granted);
    // The new leader restarts every lease's TTL and adds an election timeout.
    assert!(far_granted < TTL + 2 * ELECTION + Duration::from_secs(2), "{far_granted:?}");
    assert_exactly(&recorder, &[]);

    cluster.ready().await;
    lock(&recorder, "holder", holding.mutex("a")).await.release().await;
    assert_exactly(&recorder, &[]);

    for coordinator in [holding, near_waiting, far_waiting] {
        soon(coordinator.shutdown(TTL)).await.unwrap();
    }
    assert_no_leftovers(&far).await;
}

/// Waits until only the format version remains. Lost leases have to expire first.
async fn assert_no_leftovers(endpoint: &str) {
    let mut admin = Client::connect([endpoint], None).await.unwrap();
    let began = Instant::now();
    loop {
        let all = GetOptions::new().with_all_keys().with_keys_only();
        let keys = admin.get("", Some(all)).await.unwrap();
        let leases = admin.leases().await.unwrap();
        if keys.kvs().iter().all(|pair| pair.key().ends_with(b"!format")) && leases.leases().is_empty() {
            return;
        }
        assert!(began.elapsed() < 2 * TTL + ELECTION, "{keys:?} {leases:?}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn isolating_a_follower_preserves_mutual_exclusion() {
    check_isolated_member(MemberRole::Follower).await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn isolating_the_leader_preserves_mutual_exclusion() {
    check_isolated_member(MemberRole::Leader).await;
}
