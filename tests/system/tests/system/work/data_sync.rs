//! The example `data_sync`: fifty tenants on three replicas, through a series of faults.

use std::path::Path;
use std::time::Duration;

use leasehold::admin::{ClaimsInfo, MemberState, Recipe};
use leasehold_fixtures::process::Worker;
use leasehold_fixtures::servers::{Server, Service};
use leasehold_fixtures::until;
use leasehold_testkit::TEST_TIMEOUT;
use rusqlite::Connection;
use tokio::time::sleep;

use super::{OUTAGE, etcd, zookeeper};

const TENANTS: usize = 50;

/// The source, with the target attached.
struct Databases(Connection);

impl Databases {
    fn open(directory: &Path) -> Self {
        let source = Connection::open(directory.join("source.db")).unwrap();
        source.busy_timeout(TEST_TIMEOUT).unwrap();
        source.execute("ATTACH ?1 AS target", [directory.join("target.db").to_str()]).unwrap();
        Self(source)
    }

    fn count(&self, rows: &str) -> u32 {
        self.0.query_row(&format!("SELECT count(*) FROM {rows}"), (), |row| row.get(0)).unwrap()
    }

    /// Adds several batches for each tenant, so that a fault meets running work.
    fn add_orders(&self) {
        let transaction = self.0.unchecked_transaction().unwrap();
        let mut insert = self.0.prepare("INSERT INTO main.orders (tenant, amount) VALUES (?1, ?2)").unwrap();
        for order in 0..TENANTS * 250 {
            insert.execute((format!("tenant-{}", order % TENANTS), order as u32)).unwrap();
        }
        transaction.commit().unwrap();
    }

    /// Adds orders, and waits until the target has each order of each tenant exactly once.
    async fn assert_all_advance(&self, after: &str) {
        self.add_orders();
        until(async || self.count("target.orders") >= self.count("main.orders")).await;

        let missing = self.count("(SELECT * FROM main.orders EXCEPT SELECT * FROM target.orders)");
        assert_eq!(missing, 0, "lost orders after {after}");
        assert_eq!(self.count("target.orders"), self.count("main.orders"), "doubled orders after {after}");
    }

    fn tokens(&self) -> Vec<String> {
        let mut query = self.0.prepare("SELECT token FROM target.checkpoints ORDER BY tenant").unwrap();
        query.query_map((), |row| row.get(0)).unwrap().map(Result::unwrap).collect()
    }
}

async fn all_tenants_advance_after_each_fault<S: Service>((server, url): (Server<S>, String)) {
    let directory = tempfile::tempdir().unwrap();
    let observer = leasehold::connect(&url).await.unwrap();

    let wait_for_members = async |count| {
        let admin = observer.admin();
        until(async || {
            admin.contenders(Recipe::Group, "order-sync").await.is_ok_and(|all| all.len() == count)
        })
        .await;
    };

    let wait_for_claims = async |condition: fn(&[ClaimsInfo]) -> bool| {
        until(async || {
            let members = observer.admin().contenders(Recipe::Group, "order-sync").await.unwrap();
            let claims: Vec<_> = members.into_iter().filter_map(|member| member.details?.claims).collect();
            condition(&claims)
        })
        .await;
    };

    let start_in = |directory: &Path| {
        let program = env!("CARGO_BIN_EXE_leasehold-test-data-sync");
        Worker::start(program, [url.as_str(), directory.to_str().unwrap()])
    };
    let start = || start_in(directory.path());

    // The first replica creates the files.
    let mut replicas = vec![start()];
    wait_for_members(1).await;
    replicas.extend([start(), start()]);
    wait_for_members(3).await;
    let databases = Databases::open(directory.path());
    databases.assert_all_advance("the start").await;

    databases.add_orders();
    server.pause();
    sleep(OUTAGE).await;
    server.resume();
    databases.assert_all_advance("a freeze of the server").await;

    let before = databases.tokens();
    let fail =
        "CREATE TRIGGER target.broken BEFORE INSERT ON orders BEGIN SELECT raise(FAIL, 'disk full'); END";
    databases.0.execute_batch(fail).unwrap();
    databases.add_orders();
    until(async || databases.tokens().iter().zip(&before).all(|(now, before)| now > before)).await;
    databases.0.execute_batch("DROP TRIGGER target.broken").unwrap();
    databases.assert_all_advance("a failing database").await;

    databases.add_orders();
    replicas[0].terminate();
    let status = replicas[0].wait().await;
    assert!(status.success(), "{status}");
    databases.assert_all_advance("SIGTERM").await;

    replicas[0] = start();
    wait_for_members(3).await;
    let copied = databases.count("target.orders");
    databases.add_orders();
    until(async || databases.count("target.orders") > copied).await;
    replicas[1].kill().await;
    databases.assert_all_advance("SIGKILL").await;

    wait_for_claims(|all| all.iter().all(|claims| !claims.is_new && claims.count == TENANTS / 2)).await;
    databases.assert_all_advance("the settling time").await;
    let before = databases.tokens();
    for _ in 0..8 {
        let mut crashing = start();
        sleep(Duration::from_secs(2)).await;
        crashing.kill().await;
        databases.assert_all_advance("a round of a crash loop").await;
    }
    assert_eq!(databases.tokens(), before, "the crash loop has interrupted tenants");

    // This replica has its own target, in which each claim fails.
    let damaged = tempfile::tempdir().unwrap();
    let target = Connection::open(damaged.path().join("target.db")).unwrap();
    target.execute_batch("CREATE TABLE checkpoints (wrong TEXT)").unwrap();
    let _unhealthy = start_in(damaged.path());
    wait_for_claims(|all| all.iter().any(|claims| claims.state == MemberState::Offering)).await;
    databases.assert_all_advance("an unhealthy replica joined").await;
}

#[tokio::test]
#[ignore = "needs an idle machine, because the example has the default timeouts"]
async fn all_tenants_sync_despite_faults_on_etcd() {
    all_tenants_advance_after_each_fault(etcd(8).await).await;
}

#[tokio::test]
#[ignore = "needs an idle machine, because the example has the default timeouts"]
async fn all_tenants_sync_despite_faults_on_zookeeper() {
    all_tenants_advance_after_each_fault(zookeeper(8).await).await;
}
