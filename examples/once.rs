//! A daily job shared by several nodes: `cargo run --example once`.
//!
//! Each day, the first node runs the job and all nodes receive the result, including a late node.
//! On the second day, the first run fails and another node takes over.
//!
//! To use a real service, enable its Cargo feature and pass `--url URL`.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use leasehold::{Completion, Coordinator};
use tokio::time::sleep;

type AnyError = Box<dyn std::error::Error + Send + Sync>;

const NODES: usize = 4;
const DAYS: [&str; 3] = ["2026-11-23", "2026-11-24", "2026-11-25"];
const UNLUCKY: &str = DAYS[1];

#[tokio::main]
async fn main() -> Result<(), AnyError> {
    let url = leasehold_examples::url_argument()?;
    let mut nodes = Vec::new();
    for _ in 0..NODES {
        nodes.push(leasehold::connect(&url).await?);
    }
    // A unique name, because a real service keeps the completions of earlier runs.
    let job = leasehold_examples::fresh_name("billing");
    for day in DAYS {
        println!("{day}");
        let runs = Arc::new(AtomicUsize::new(0));
        let nodes: Vec<_> = (nodes.iter().enumerate())
            .map(|(number, node)| tokio::spawn(bill(node.clone(), job.clone(), day, number, runs.clone())))
            .collect();
        let mut done = Vec::new();
        for node in nodes {
            done.push(node.await??);
        }
        let begun = runs.load(Ordering::SeqCst);
        let ran = done.iter().filter(|done| done.ran_here()).count();
        assert_eq!((ran, begun), (1, if day == UNLUCKY { 2 } else { 1 }));
        assert!(done.iter().all(|each| each.result() == done[0].result()));
        println!("  started {begun} time(s), completed once: {}", String::from_utf8_lossy(done[0].result()));
    }
    for node in nodes {
        node.shutdown(Duration::from_secs(5)).await?;
    }
    Ok(())
}

/// Runs a day's job on a node, or waits for its result.
async fn bill(
    node: Coordinator,
    job: String,
    day: &'static str,
    number: usize,
    runs: Arc<AtomicUsize>,
) -> Result<Completion, AnyError> {
    // The last node has a late clock and finds the job complete.
    let late = if number == NODES - 1 { 150 } else { 0 };
    sleep(Duration::from_millis(late)).await;
    let today = node.once(job).occurrence(day);
    loop {
        let ran = today.run(|held| {
            let runs = &runs;
            async move {
                let run = runs.fetch_add(1, Ordering::SeqCst);
                println!("  node {number} runs the job with token {:?}", held.fencing_token());
                sleep(Duration::from_millis(20)).await;
                if day == UNLUCKY && run == 0 {
                    return Err("the printer is out of paper");
                }
                Ok(format!("42 bills, by node {number}"))
            }
        });
        match ran.await? {
            Ok(done) => return Ok(done),
            // Nothing was recorded. Call `run` again to get the result of the next runner.
            Err(failure) => println!("  node {number} fails: {failure}"),
        }
    }
}
