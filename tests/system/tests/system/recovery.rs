//! The first handoffs after a reconnection or a change of the auth token, with many locks held.
//!
//! The tests check times, so they run one at a time.

use std::time::Duration;

use etcd_client::{Client, ConnectOptions};
use futures::future::join_all;
use futures::{StreamExt, stream};
use leasehold::admin::Recipe;
use leasehold::backend::{Scheme, ServiceUrl};
use leasehold::{Coordinator, Error, MutexGuard};
use leasehold_etcd::{EtcdBackend, EtcdConfig};
use leasehold_fixtures::servers::{EtcdServer, PostgresServer, RedisServer, ServerOptions, ZooKeeperServer};
use leasehold_fixtures::{spawn_lock, until_queued};
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::soon;
use tokio::sync::Mutex;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

const LOCKS: usize = 3_000;
const ROUND_TRIP: Duration = Duration::from_millis(8);
const MAX_HANDOFF: Duration = Duration::from_secs(1);

/// Long enough that periodic reconciliation cannot stand in for a watch.
const TTL: Duration = Duration::from_secs(600);

static ONE_AT_A_TIME: Mutex<()> = Mutex::const_new(());

/// A session behind a proxy that holds many locks, and a directly connected session.
struct Scenario {
    proxy: Proxy,
    ours: Coordinator,
    other: Coordinator,
    held: Vec<MutexGuard>,
    rounds: usize,
}

/// A lock of the other session, for which our session waits.
struct Contended {
    holder: MutexGuard,
    waiter: JoinHandle<Result<MutexGuard, Error>>,
}

impl Contended {
    /// Returns the time from the release to the grant.
    async fn hand_off(self) -> Duration {
        let begun = Instant::now();
        self.holder.release().await.unwrap();
        let _guard = soon(self.waiter).await.unwrap().unwrap();
        begun.elapsed()
    }
}

impl Scenario {
    /// Connects to `url`, which contains `endpoint`, and acquires `locks` locks.
    async fn start(scheme: impl Scheme, url: &str, endpoint: &str, locks: usize) -> Self {
        let proxy = Proxy::start(endpoint).await;
        let connect = async |url: &str| {
            let backend = scheme.backend(&mut ServiceUrl::parse(url).unwrap()).unwrap();
            Coordinator::builder(backend).ttl(TTL).connect().await.unwrap()
        };
        let other = connect(url).await;
        let ours = connect(&url.replace(endpoint, &proxy.endpoint())).await;
        let acquisitions = stream::iter(0..locks).map(|lock| ours.mutex(lock.to_string()));
        let held = acquisitions.map(async |mutex| mutex.lock().await.unwrap()).buffered(100).collect().await;
        Self { proxy, ours, other, held, rounds: 0 }
    }

    async fn contend(&self, name: &str) -> Contended {
        let name = format!("{name}-{}", self.rounds);
        let holder = self.other.mutex(&name).lock().await.unwrap();
        let waiter = spawn_lock(self.ours.mutex(&name));
        until_queued(&self.other, &name, 2).await;
        Contended { holder, waiter }
    }

    /// Waits until a sample of the holders has seen a release request, which needs their watches.
    async fn wait_until_holders_watch(&mut self) {
        self.rounds += 1;
        let sample = self.held.iter().enumerate().skip(self.rounds).step_by(100);
        let asked = sample.map(async |(lock, guard)| {
            assert_eq!(
                self.other.admin().ask_to_release(Recipe::Mutex, lock.to_string(), "test").await.unwrap(),
                1
            );
            guard.asked_to_release().await
        });
        soon(join_all(asked)).await;
    }

    /// Checks the handoffs to waiters that start before and after `event`.
    async fn check(&mut self, what: &str, event: impl AsyncFnOnce(&Proxy)) {
        self.proxy.delay(ROUND_TRIP / 2);
        self.wait_until_holders_watch().await;
        let first = self.contend("first").await;
        let second = self.contend("second").await;
        // Long enough for each kind of waiter to open its watches.
        sleep(Duration::from_secs(2)).await;

        event(&self.proxy).await;
        let begun = Instant::now();
        // An outdated token shows only when the new waiter opens its watch.
        let (before, (after, last)) = tokio::join!(first.hand_off(), async {
            self.contend("new").await.hand_off().await;
            (begun.elapsed(), second.hand_off().await)
        });
        self.wait_until_holders_watch().await;

        let before = before.max(last);
        let all = begun.elapsed();
        println!("{what}: earlier waiter {before:.0?}, new waiter {after:.0?}, holders {all:.0?}");
        assert!(before.max(after) <= MAX_HANDOFF, "{what}: {before:?} and {after:?}");
        assert!(self.held.iter().all(|guard| guard.is_held()));
    }

    async fn check_reconnection(&mut self) {
        let reconnect = async |proxy: &Proxy| {
            proxy.reset();
            proxy.heal();
            proxy.delay(ROUND_TRIP / 2);
        };
        self.check("reconnection", reconnect).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an idle machine"]
async fn handoffs_stay_fast_after_a_reconnection_on_etcd() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let server = EtcdServer::start(ServerOptions::default()).await;
    let endpoint = server.endpoint();
    let scheme = leasehold_etcd::EtcdScheme;
    Scenario::start(scheme, &format!("etcd://{endpoint}"), &endpoint, LOCKS).await.check_reconnection().await;
}

/// The holder of a lock from a long queue has no replica, but two watches of its own.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an idle machine"]
async fn handoffs_stay_fast_after_a_reconnection_with_long_queues_on_etcd() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let server = EtcdServer::start(ServerOptions::default()).await;
    let endpoint = server.endpoint();
    let scheme = leasehold_etcd::EtcdScheme;
    let mut scenario = Scenario::start(scheme, &format!("etcd://{endpoint}"), &endpoint, 0).await;
    let backend =
        EtcdBackend::new(EtcdConfig::new([scenario.proxy.endpoint()]).with_replica_limit(0)).unwrap();
    scenario.ours = Coordinator::builder(backend).ttl(TTL).connect().await.unwrap();

    let acquisitions = stream::iter(0..LOCKS).map(async |lock| {
        let mutex = scenario.other.mutex(lock.to_string());
        let name = lock.to_string();
        let holder = mutex.lock().await.unwrap();
        let waiter = spawn_lock(scenario.ours.mutex(name));
        until_queued(&scenario.other, mutex.name(), 2).await;
        holder.release().await.unwrap();
        waiter.await.unwrap().unwrap()
    });
    scenario.held = acquisitions.buffered(100).collect().await;

    scenario.check_reconnection().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an idle machine"]
async fn handoffs_stay_fast_after_an_auth_token_refresh_on_etcd() {
    const TOKEN_TTL: Duration = Duration::from_secs(10);
    let _alone = ONE_AT_A_TIME.lock().await;
    let key = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&key, "the key of the tokens").unwrap();
    let tokens = format!("jwt,sign-method=HS256,ttl={TOKEN_TTL:?},priv-key={}", key.path().display());
    let options = ServerOptions::default().arg("--bcrypt-cost=4").arg(format!("--auth-token={tokens}"));
    let server = EtcdServer::start(options).await;
    let endpoint = server.endpoint();
    let scheme = leasehold_etcd::EtcdScheme;
    let mut admin = Client::connect([&endpoint], None).await.unwrap();
    admin.user_add("root", "secret", None).await.unwrap();
    admin.user_grant_role("root", "root").await.unwrap();
    admin.auth_enable().await.unwrap();

    let url = format!("etcd://root:secret@{endpoint}");
    let mut scenario = Scenario::start(scheme, &url, &endpoint, LOCKS).await;
    scenario.check("expiry", async |_| sleep(TOKEN_TTL + Duration::from_secs(1)).await).await;
    let add_user = async |_: &Proxy| {
        let root = ConnectOptions::new().with_user("root", "secret");
        let mut admin = Client::connect([&endpoint], Some(root)).await.unwrap();
        admin.user_add("new", "secret", None).await.unwrap();
    };
    scenario.check("new user", add_user).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an idle machine"]
async fn handoffs_stay_fast_after_a_reconnection_on_zookeeper() {
    // Close to the most locks that a session can hold.
    const LOCKS: usize = 2_000;
    let _alone = ONE_AT_A_TIME.lock().await;
    let server = ZooKeeperServer::start(ServerOptions::default().tick_time(Duration::from_secs(2))).await;
    let endpoint = server.endpoint();
    let scheme = leasehold_zookeeper::ZooKeeperScheme;
    let url = format!("zookeeper://{endpoint}");
    Scenario::start(scheme, &url, &endpoint, LOCKS).await.check_reconnection().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an idle machine"]
async fn handoffs_stay_fast_after_a_reconnection_on_redis() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let server = RedisServer::start(ServerOptions::default()).await;
    let endpoint = server.endpoint();
    let scheme = leasehold_redis::RedisScheme;
    Scenario::start(scheme, &format!("redis://{endpoint}"), &endpoint, LOCKS)
        .await
        .check_reconnection()
        .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an idle machine"]
async fn handoffs_stay_fast_after_a_reconnection_on_postgres() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let server = PostgresServer::start(ServerOptions::default()).await;
    let url = server.url("leasehold");
    let scheme = leasehold_postgres::PostgresScheme;
    Scenario::start(scheme, &url, &server.endpoint(), LOCKS).await.check_reconnection().await;
}
