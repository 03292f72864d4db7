//! Data synchronisation: replicas divide up tenants and copy their orders from one SQLite file to
//! another, without losing or duplicating any. The code that uses leasehold is in `replica.rs`.
//!
//! You can run `cargo run --example data_sync` without a server. It starts three replicas in one
//! process and shows what happens when the database fails and when a replica leaves.
//!
//! To run a single replica until SIGTERM, pass a URL and the directory for `source.db` and
//! `target.db`: `data_sync etcd://127.0.0.1:2379 DIRECTORY`. Build with `--features log` to see
//! failures as they happen.

mod databases;
mod replica;

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{env, fs, process};

use leasehold::{BoxError, CancellationToken};
use rusqlite::Connection;
use tokio::time::sleep;

use crate::databases::Databases;

const TENANTS: usize = 50;

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    // leasehold logs failed work and lost locks through `tracing`.
    #[cfg(feature = "log")]
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();

    let url = env::args().nth(1).unwrap_or("memory://data-sync".into());
    if let Some(directory) = env::args().nth(2) {
        let shutdown = leasehold::shutdown_signal();
        let databases = Databases::create(PathBuf::from(directory))?;
        return replica::run(&url, databases, tenants(), shutdown).await;
    }

    let directory = env::temp_dir().join(format!("leasehold-data-sync-{}", process::id()));
    fs::create_dir(&directory)?;
    let result = run_demo(&url, &directory).await;
    fs::remove_dir_all(directory)?;
    result
}

fn tenants() -> Vec<String> {
    (0..TENANTS).map(|number| format!("tenant-{number}")).collect()
}

async fn run_demo(url: &str, directory: &Path) -> Result<(), BoxError> {
    let databases = Databases::create(directory.to_owned())?;
    let source = databases.open_source()?;
    let target = databases.open_target()?;

    let shutdown = CancellationToken::new();
    let first_leaves = shutdown.child_token();
    let replica = |stop: &CancellationToken| {
        replica::run(url, databases.clone(), tenants(), stop.clone().cancelled_owned())
    };

    let story = async {
        println!("3 replicas share {TENANTS} tenants");
        add_orders(&source)?;
        wait_until_copied(&source, &target).await?;

        println!("the target refuses all orders for a second");
        target.execute_batch(
            "CREATE TRIGGER broken BEFORE INSERT ON orders BEGIN SELECT raise(FAIL, 'disk full'); END",
        )?;
        add_orders(&source)?;
        sleep(Duration::from_secs(1)).await;
        target.execute_batch("DROP TRIGGER broken")?;
        wait_until_copied(&source, &target).await?;

        println!("a replica leaves, and its tenants move");
        first_leaves.cancel();
        add_orders(&source)?;
        wait_until_copied(&source, &target).await?;

        shutdown.cancel();
        Ok(())
    };

    tokio::try_join!(story, replica(&first_leaves), replica(&shutdown), replica(&shutdown))?;
    Ok(())
}

/// Adds 20 orders per tenant.
fn add_orders(source: &Connection) -> rusqlite::Result<()> {
    let transaction = source.unchecked_transaction()?;
    for tenant in tenants() {
        for amount in 0..20 {
            transaction.execute("INSERT INTO orders (tenant, amount) VALUES (?1, ?2)", (&tenant, amount))?;
        }
    }
    transaction.commit()
}

async fn wait_until_copied(source: &Connection, target: &Connection) -> Result<(), BoxError> {
    let count = |database: &Connection, query| database.query_row(query, (), |row| row.get::<_, u32>(0));

    let wanted = count(source, "SELECT count(*) FROM orders")?;
    while count(target, "SELECT count(DISTINCT id) FROM orders")? < wanted {
        sleep(Duration::from_millis(50)).await;
    }

    let copies = count(target, "SELECT count(*) FROM orders")?;
    if copies != wanted {
        return Err(format!("the target has {copies} copies of {wanted} orders").into());
    }

    println!("  the target has all {wanted} orders, with no duplicates");
    Ok(())
}
