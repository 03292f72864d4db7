//! Fencing tokens across restarts and restores. With [`LONG_TTL`], a grant also shows that nothing
//! waits as it would after a promotion.

use leasehold_core::FencingToken;
use leasehold_postgres::PostgresConfig;
use leasehold_testkit::{TEST_TIMEOUT, soon};

use crate::fixture::{Admin, LONG_TTL, builder, config, cycle, next_token, server_with};

/// Runs a short job, and returns its first and last tokens. The server logs a sequence 32 numbers
/// ahead, so the job draws more than that.
async fn run_job(config: PostgresConfig) -> [FencingToken; 2] {
    let coordinator = builder(config).ttl(LONG_TTL).connect().await.unwrap();
    let first = next_token(&coordinator).await;
    soon(cycle(&coordinator.mutex("tokens"), 20)).await;
    let last = next_token(&coordinator).await;
    coordinator.shutdown(TEST_TIMEOUT).await.unwrap();
    [first, last]
}

#[tokio::test]
async fn tokens_increase_after_the_files_are_restored() {
    let server = server_with(&[]).await;
    let config = || config(&[server.endpoint()]);
    run_job(config()).await;
    server.back_up().await;
    let [_, forgotten] = run_job(config()).await;

    server.restore().await;
    server.restart().await;

    let [first, _] = run_job(config()).await;
    assert!(first > forgotten, "{first} follows {forgotten}");
}

/// Each copy is as old as the first, and the server keeps running.
#[tokio::test]
async fn tokens_increase_across_quick_restores_into_new_databases() {
    let server = server_with(&[]).await;
    let admin = Admin::of(&server).await;
    let config = |database: &str| config(&[server.endpoint()]).database(database);
    admin.run("CREATE DATABASE original").await;
    run_job(config("original")).await;
    admin.until_count("pg_stat_activity WHERE datname = 'original'", 0).await;
    for copy in ["first", "second"] {
        admin.run(&format!("CREATE DATABASE {copy} TEMPLATE original")).await;
    }

    let [_, mut forgotten] = run_job(config("original")).await;
    for copy in ["first", "second"] {
        let [first, last] = run_job(config(copy)).await;
        assert!(first > forgotten, "{first} follows {forgotten}");
        forgotten = last;
    }
}

/// The next restore could not pass a sequence that is ahead of the clock.
#[tokio::test]
async fn the_sequence_stays_behind_the_clock_and_never_goes_back() {
    const AHEAD: &str = "leasehold.revision WHERE last_value > date_part('epoch', clock_timestamp()) * 1e6";
    const NEW_INCARNATION: &str = "DELETE FROM leasehold.registers WHERE starts_with(path, '!server/')";
    let server = server_with(&[]).await;
    let admin = Admin::of(&server).await;
    let connect = async || builder(config(&[server.endpoint()])).ttl(LONG_TTL).connect().await.unwrap();

    for _ in 0..10 {
        drop(connect().await);
        assert_eq!(admin.count(AHEAD).await, 0);
        admin.run(NEW_INCARNATION).await;
    }

    // The clock has been set back by an hour.
    admin.run("SELECT setval('leasehold.revision', last_value + 3600000000) FROM leasehold.revision").await;
    drop(connect().await);
    assert_eq!(admin.count(AHEAD).await, 1);
}
