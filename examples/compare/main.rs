//! Compares the speed and guarantees of all backends.
//!
//! ```sh
//! ci/compare.sh                           # installs and starts etcd and ZooKeeper
//! cargo run --release --example compare   # memory only, no server
//! ci/with-servers.sh cargo run --release --example compare \
//!     --features etcd,zookeeper,redis,postgres
//! cargo run --release --example compare --features etcd -- \
//!     --etcd etcd://host:2379 --workers 16
//! ```
//!
//! Each worker has its own coordinator and session.

mod measure;
mod options;

use std::error::Error;
use std::time::Duration;

use measure::Measurement;
use options::{HELP, Options, Request};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let Request::Measure(options) = Request::read()? else {
        println!("{HELP}");
        return Ok(());
    };

    let mut rows = Vec::new();
    for (name, url) in &options.services {
        eprintln!("measuring {name} …");
        let row = measure::measure(name, url, options.workers, options.rounds).await?;
        rows.push(row);
    }

    print_table(&rows);
    print_legend(&options, &rows);
    Ok(())
}

fn millis(time: Duration) -> String {
    format!("{:.3}", time.as_secs_f64() * 1e3)
}

fn print_table(rows: &[Measurement]) {
    let yes = |is_guaranteed: bool| if is_guaranteed { "yes" } else { "NO" }.to_owned();
    let line = |label: &str, cell: &dyn Fn(&Measurement) -> String| {
        let cells: String = rows.iter().map(|row| format!(" {:>10} |", cell(row))).collect();
        println!("| {label:<26} |{cells}");
    };

    println!();
    line("", &|row| row.backend.clone());
    println!("|{}|{}", "-".repeat(28), "-----------:|".repeat(rows.len()));

    line("lock p50, ms", &|row| millis(row.lock_p50));
    line("lock p99, ms", &|row| millis(row.lock_p99));
    line("lock + release p50, ms", &|row| millis(row.pair_p50));
    line("handoffs/s", &|row| format!("{:.0}", row.handoffs_per_second));
    line("T, ms", &|row| millis(row.last_grant));
    line("L = N/T, grants/s", &|row| format!("{:.0}", row.throughput));

    line("tokens safe in a failover", &|row| yes(row.capabilities.durable_tokens));
    line("safe deadline", &|row| yes(row.capabilities.safe_deadline));
}

fn print_legend(options: &Options, rows: &[Measurement]) {
    let Options { workers, rounds, .. } = *options;
    let contended = measure::contended_rounds(rounds, workers);
    println!(
        "
lock, lock + release: a single node without contention, {rounds} rounds.
handoffs/s: {workers} nodes lock and release {contended} times each, all at once.
L = N/T: N = {workers} nodes ask for the lock at once. T is the time until the last grant,
  as the median of {contended} rounds."
    );
    if let Some(Measurement { backend, last_grant, throughput, .. }) = rows.last() {
        let time = millis(*last_grant);
        println!("  L is the throughput. For {backend}: {workers} / {time} ms = {throughput:.0} grants/s.");
    }

    println!(
        "
tokens safe in a failover: fencing tokens keep increasing after a restart or a failover.
  With NO, a new holder can get an old token, and a resource cannot tell the holders apart.
safe deadline: the service never hands a lock on before the holder's own deadline.
  With NO, two holders can overlap, for example after a jump of the server's clock."
    );
}
