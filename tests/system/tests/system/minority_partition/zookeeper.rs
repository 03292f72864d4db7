//! An isolated ZooKeeper follower keeps answering clients, including their pings, for `syncLimit`
//! ticks. The leader, however, expires their sessions one session timeout after the partition
//! begins.

use std::time::{Duration, Instant};

use leasehold_core::interop::ClientLayout;
use leasehold_core::{Coordinator, FencingToken, LossReason};
use leasehold_fixtures::network::Network;
use leasehold_fixtures::servers::{ServerOptions, ZooKeeperCluster};
use leasehold_history::{EventKind, Outcome, ViolationKind as Violated};
use leasehold_zookeeper::{ZooKeeperBackend, ZooKeeperConfig};
use zookeeper_client::{Acls, Client, CreateMode, SessionState};

use super::fixture::*;

/// The fixture's tick. With a `syncLimit` of 10, an isolated follower serves for another 5 s.
const TICK: Duration = Duration::from_millis(500);

/// The path of the `PingHolder`'s lock.
const PATH: &str = "/app/lock";

const TTL: Duration = Duration::from_secs(2);

async fn coordinator(endpoint: &str) -> Coordinator {
    let config = ZooKeeperConfig::new([endpoint]).tick(TICK);
    Coordinator::builder(ZooKeeperBackend::new(config).unwrap()).ttl(TTL).connect().await.unwrap()
}

/// Two holders of different locks use the same follower. leasehold renews with `sync`. The second
/// holder relies on pings. It is the negative control and must fail the same check.
#[tokio::test]
#[ignore = "needs root"]
async fn sync_renewal_is_safe_on_an_isolated_follower_but_pings_are_not() {
    let network = Network::start(3);
    let cluster = ZooKeeperCluster::start(ServerOptions::default().network(&network)).await;
    let leader = cluster.leader().await;
    let [isolated, other] = [1, 2].map(|step| (leader + step) % 3);
    let near = cluster.node(isolated).endpoint();

    let by_sync = recorder();
    let by_pings = recorder();
    let holding = coordinator(&near).await;
    let next = [
        coordinator(&cluster.node(other).endpoint()).await,
        coordinator(&cluster.node(leader).endpoint()).await,
    ];
    let held = lock(&by_sync, "holder", holding.mutex("a")).await;

    let ping_holder = PingHolder::start(&near).await;
    let holder = by_pings.process("holder");
    let op = invoke_acquire(&holder);
    let token = ping_holder.token;
    holder.ok(op, Outcome::Granted { token, session: None });

    // Wait past the sessions' initial deadlines.
    tokio::time::sleep(TTL).await;
    assert!(held.is_held() && ping_holder.considers_held());

    let isolated_at = Instant::now();
    let lost = async {
        let reason = held.lost().await;
        assert_eq!(reason, LossReason::DeadlinePassed);
        isolated_at.elapsed()
    };
    let pings_lost = async {
        ping_holder.wait_until_lost().await;
        holder.record(EventKind::Lost { hold: op, reason: "Disconnected".into() });
        isolated_at.elapsed()
    };

    let sync_next = async {
        let next = lock(&by_sync, "next", next[0].mutex("a")).await;
        let granted = isolated_at.elapsed();
        next.release().await;
        granted
    };
    let pings_next = async {
        let next = lock(&by_pings, "next", next[1].at(ClientLayout::Curator, PATH).mutex().unwrap()).await;
        let granted = isolated_at.elapsed();
        tokio::time::sleep(TTL).await;
        next.release().await;
        granted
    };

    let isolating = async {
        // Let the waiters enqueue.
        tokio::time::sleep(TICK).await;
        network.isolate(isolated);
    };

    let (lost, pings_lost, sync_granted, pings_granted, ()) =
        tokio::join!(lost, pings_lost, sync_next, pings_next, isolating);
    println!(
        "partitioned at {TICK:?}; with sync: lost at {lost:?}, next grant at {sync_granted:?}; with pings: next grant at {pings_granted:?}, considered held until {pings_lost:?}"
    );

    assert!(lost < sync_granted);
    assert!(sync_granted < TICK + TTL + 4 * TICK, "the leader expired the session late: {sync_granted:?}");
    // The follower kept replying to pings.
    assert!(pings_lost > pings_granted + TTL / 2, "{pings_lost:?}");
    assert_exactly(&by_sync, &[]);
    assert_exactly(&by_pings, &[Violated::TwoHolders]);

    network.heal();
    cluster.ready().await;
    // The former holder acquires the lock again through the same server.
    let again = lock(&by_sync, "holder", holding.mutex("a")).await;
    again.release().await;
    assert_exactly(&by_sync, &[]);

    soon(holding.shutdown(TTL)).await.unwrap();
    for coordinator in next {
        soon(coordinator.shutdown(TTL)).await.unwrap();
    }
    drop(ping_holder);
    assert_no_leftovers(&cluster).await;
}

/// Waits until no session has ephemeral nodes. Lost sessions have to expire first.
async fn assert_no_leftovers(cluster: &ZooKeeperCluster) {
    let leader = cluster.node(cluster.leader().await);
    let began = Instant::now();
    loop {
        let dump = leader.four_letter("dump").await;
        if dump.contains("Sessions with Ephemerals (0)") {
            return;
        }
        assert!(began.elapsed() < 4 * TTL, "{dump}");
        tokio::time::sleep(TICK / 5).await;
    }
}

/// A Curator-style holder that considers the lock held while its server replies to pings.
struct PingHolder {
    client: Client,
    token: FencingToken,
}

impl PingHolder {
    async fn start(endpoint: &str) -> Self {
        let client = Client::connector().with_session_timeout(TTL).connect(endpoint).await.unwrap();
        let [persistent, sequential] = [CreateMode::Persistent, CreateMode::EphemeralSequential]
            .map(|mode| mode.with_acls(Acls::anyone_all()));
        client.mkdir(PATH, &persistent).await.unwrap();
        let node = format!("{PATH}/_c_0f8fad5b-d9cb-469f-a165-70867728950e-lock-");
        let (stat, _) = client.create(&node, b"", &sequential).await.unwrap();
        let token = FencingToken::new(0, stat.czxid.cast_unsigned(), 0);
        Self { client, token }
    }

    fn considers_held(&self) -> bool {
        self.client.state() == SessionState::SyncConnected
    }

    async fn wait_until_lost(&self) {
        let mut states = self.client.state_watcher();
        soon(async { while states.changed().await == SessionState::SyncConnected {} }).await;
    }
}
