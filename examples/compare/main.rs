//! A comparison of the latency and throughput of all backends.
//!
//! ```sh
//! cargo run --release --example compare   # memory only, no server
//! ci/with-servers.sh cargo run --release --example compare --features etcd,zookeeper,redis
//! cargo run --release --example compare --features etcd -- \
//!     --etcd etcd://host:2379 --workers 16
//! ```
//!
//! Each worker has its own coordinator and session.

mod measure;
mod options;

use std::error::Error;

use measure::Measurement;
use options::Options;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let options = match Options::read()? {
        Some(options) => options,
        None => return Ok(()),
    };
    let mut rows = Vec::new();
    for (name, url) in &options.services {
        eprintln!("measuring {name} …");
        rows.push(measure::measure(name, url, options.workers, options.rounds).await?);
    }
    print_table(&options, &rows);
    Ok(())
}

fn print_table(options: &Options, rows: &[Measurement]) {
    let (workers, rounds) = (options.workers, options.rounds);
    println!("\n| backend | lock p50 | lock p99 | lock + release | handoffs/s, N = {workers} | L = N/T |");
    println!("|---|---:|---:|---:|---:|---:|");
    for row in rows {
        println!(
            "| {} | {:.3} ms | {:.3} ms | {:.3} ms | {:.0} | {:.0}/s |",
            row.backend,
            row.lock_p50.as_secs_f64() * 1e3,
            row.lock_p99.as_secs_f64() * 1e3,
            row.pair_p50.as_secs_f64() * 1e3,
            row.handoffs_per_second,
            row.throughput
        );
    }
    println!();
    println!("lock p50/p99, lock + release (p50): one worker alone, {rounds} rounds.");
    println!(
        "handoffs/s: {workers} nodes lock and release {} times each, all at once.",
        measure::contended_rounds(rounds, workers)
    );
    println!("L = N/T: N = {workers} nodes each acquire the lock once; T ends at the last grant.");
}
