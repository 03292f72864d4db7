//! Holders with tokens from etcd, stopped beyond their TTL at random points.
//!
//! Each update reads the highest number in a table and inserts the next one, so a duplicate
//! indicates a lost update.

use std::time::Duration;

use futures_util::future::join_all;
use leasehold_fixtures::process::{self, Worker};
use leasehold_fixtures::servers::EtcdServer;
use leasehold_fixtures::until_within;
use leasehold_testkit::TEST_TIMEOUT;
use tokio::time::sleep;

use super::*;

const COMMITS: i64 = 2_000;
const STOPS: usize = 12;

/// Without the fence, more than a fifth of the stops lose an update.
const MAX_STOPS_WITHOUT_FENCE: usize = 60;

/// A holder that never checks its lock between a read and the write.
struct Holder {
    client: Client,
    table: String,
    level: String,
    is_fenced: bool,
}

impl Holder {
    async fn begin(&self, token: FencingToken) -> Result<(), Error> {
        let sql = match self.is_fenced {
            true => begin(&self.level, &self.table, token, false),
            false => format!("BEGIN ISOLATION LEVEL {}", self.level),
        };
        self.client.batch_execute(&sql).await
    }

    async fn update(&self, token: FencingToken) -> Result<(), Error> {
        let Self { client, table, .. } = self;
        let pid = std::process::id();
        self.begin(token).await?;
        let read = format!("SELECT coalesce(max(number), 0) FROM {table}");
        let number: i32 = client.query_typed_one(&read, &[]).await?.get(0);
        // Across two transactions, even SERIALIZABLE loses updates.
        let is_split = fastrand::bool();
        if is_split {
            client.batch_execute("COMMIT").await?;
        }
        sleep(Duration::from_millis(fastrand::u64(..20))).await;
        if is_split {
            self.begin(token).await?;
        }
        client.batch_execute(&format!("INSERT INTO {table} VALUES ({number} + 1, '{token}', {pid})")).await?;
        client.batch_execute("COMMIT").await
    }
}

#[tokio::test]
#[ignore = "a worker process of the tests in this file"]
async fn holder() {
    let Some([etcd, postgres, table, level, is_fenced]) = process::test_arguments() else { return };
    let _commands = process::commands();
    let mutex = leasehold::connect_lazy(&etcd).unwrap().mutex(&table);
    let client = connect(&postgres, "app").await;
    let mut holder = Holder { client, table, level, is_fenced: is_fenced == "true" };

    loop {
        let Ok(guard) = mutex.lock().await else { continue };
        let token = guard.fencing_token();
        let work = async {
            if holder.is_fenced && (holder.level != LEVELS[0] || fastrand::bool()) {
                holder.client.batch_execute(&claim(&holder.table, token, false)).await?;
            }
            while guard.is_held() {
                holder.update(token).await?;
            }
            Ok(())
        };

        if let Err(error) = work.await {
            assert!(["LH001", "40001", "57P01", "closed"].contains(&sqlstate(&error)), "{error:?}");
            holder.client = connect(&postgres, "app").await;
        }
    }
}

/// Stops the current holder again and again. Returns the number of lost updates.
async fn lost_updates(database: &Database, etcd: &EtcdServer, level: &str, is_fenced: bool) -> i64 {
    let admin = &database.admin;
    let table = &level.to_lowercase().replace(' ', "_");
    let columns = r#"number int, token text COLLATE "C", pid int, id int GENERATED ALWAYS AS IDENTITY"#;
    run(admin, &format!("CREATE TABLE {table} ({columns}); GRANT ALL ON {table} TO app")).await;
    run(admin, &format!("CREATE INDEX ON {table} (number); CREATE INDEX ON {table} (token)")).await;

    let url = format!("etcd://{}?ttl=2s", etcd.endpoint());
    let arguments = [&url, &database.server.endpoint(), table, level, &is_fenced.to_string()];
    let workers = [(); 3].map(|()| Worker::start_test("fence::stopped_processes::holder", &arguments));

    let until_more = async |rows: &str, least: i64| {
        until_within(TEST_TIMEOUT, async || count(admin, rows).await >= least).await;
    };
    let lost = async || {
        let repeated = format!("SELECT count(*) - count(DISTINCT number) FROM {table}");
        admin.query_one(&repeated, &[]).await.unwrap().get::<_, i64>(0)
    };

    let mut stops = 0;
    loop {
        // The last holder has time for its late write.
        until_more(table, count(admin, table).await + fastrand::i64(100..250)).await;
        let is_long_enough = stops >= STOPS && count(admin, table).await >= COMMITS;
        if lost().await > 0 || (is_fenced && is_long_enough) || stops == MAX_STOPS_WITHOUT_FENCE {
            break;
        }

        let newest = format!("SELECT token, pid FROM {table} ORDER BY token DESC LIMIT 1");
        let newest = admin.query_one(&newest, &[]).await.unwrap();
        let token: &str = newest.get(0);
        let pid: i32 = newest.get(1);
        let holder = workers.iter().find(|worker| worker.pid() == pid.try_into().ok()).unwrap();

        sleep(Duration::from_micros(fastrand::u64(..50_000))).await;
        holder.pause();
        until_more(&format!("{table} WHERE token > '{token}'"), 1).await;
        holder.resume();
        stops += 1;
    }

    if is_fenced {
        let falling =
            format!("(SELECT token < lag(token) OVER (ORDER BY id) AS falls FROM {table}) AS t WHERE falls");
        assert_eq!(count(admin, &falling).await, 0, "{level}: an older token wrote after a newer token");
    }

    eprintln!("{level}: {stops} stops, {} commits, {} lost", count(admin, table).await, lost().await);
    lost().await
}

async fn lost_updates_by_level(is_fenced: bool) -> Vec<i64> {
    let (database, etcd) = tokio::join!(Database::start(), EtcdServer::start(ServerOptions::default()));
    join_all(LEVELS.map(|level| lost_updates(&database, &etcd, level, is_fenced))).await
}

#[tokio::test]
#[ignore = "too slow for the regular CI checks"]
async fn the_fence_prevents_lost_updates_from_paused_holders() {
    assert_eq!(lost_updates_by_level(true).await, [0; 3]);
}

#[tokio::test]
async fn paused_holders_cause_lost_updates_without_the_fence() {
    let lost = lost_updates_by_level(false).await;
    assert!(!lost.contains(&0), "{lost:?}");
}
