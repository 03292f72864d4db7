//! A scheduled job with a late clock and a dying runner: `cargo run --example scheduled_job`.
//!
//! Every node tries each occurrence by its own clock. The late node finds the occurrence complete;
//! with a plain lock, the job would run twice. A runner dies during an occurrence, and another node
//! repeats the occurrence after the TTL. Later occurrences run on schedule meanwhile.
//!
//! Every occurrence is *completed* exactly once and *executed* at least once.
//!
//! To use a real service, enable its Cargo feature and pass `--url URL`.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use leasehold::{Completion, Coordinator, Once};
use leasehold_examples::node_thread::NodeThread;
use leasehold_examples::{fresh_name, url_argument};
use tokio::runtime::Handle;
use tokio::sync::Barrier;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::task::JoinSet;
use tokio::time::{sleep, sleep_until};

type AnyError = Box<dyn std::error::Error + Send + Sync>;

const NODES: usize = 4;
const MINUTES: u32 = 5;
/// A simulated minute, to keep the example short.
const MINUTE: Duration = Duration::from_millis(200);
const TTL: Duration = Duration::from_secs(2);

/// The node with the late clock, and its delay.
const LATE: (usize, Duration) = (NODES - 1, Duration::from_millis(900));

/// The minute in which the first runner dies.
const UNLUCKY: u32 = 2;

struct SharedState {
    url: String,
    job: String,
    /// A barrier that opens when all nodes are connected.
    together: Barrier,
    /// `true` once a node has started the minute `UNLUCKY`.
    unlucky: AtomicBool,
    reports: UnboundedSender<Report>,
}

/// A node's progress report.
enum Report {
    Runs { node: usize, minute: u32 },
    Done { node: usize, minute: u32, was_done: bool, completion: Completion },
    Ended { node: usize, how: Result<(), AnyError> },
}

#[tokio::main]
async fn main() -> Result<(), AnyError> {
    let (reports, mut reported) = unbounded_channel();
    let (url, job) = (url_argument()?, fresh_name("job"));
    let shared = SharedState {
        url: url.clone(),
        job: job.clone(),
        together: Barrier::new(NODES),
        unlucky: AtomicBool::new(false),
        reports,
    };
    let shared = Arc::new(shared);
    println!(
        "{NODES} nodes, {MINUTES} minutes of {MINUTE:?}; the clock of node {} is {:?} late",
        LATE.0, LATE.1
    );
    let mut nodes = BTreeMap::new();
    for number in 0..NODES {
        let shared = shared.clone();
        let node = NodeThread::start(format!("node-{number}"), async move |runtime| {
            let how = run_node(shared.clone(), number, runtime).await;
            let _ = shared.reports.send(Report::Ended { node: number, how });
        })?;
        nodes.insert(number, node);
    }

    // The runners of each minute, the unfinished runs, the completions seen, and the late calls.
    let mut runs: BTreeMap<u32, Vec<usize>> = BTreeMap::new();
    let mut under_way = BTreeSet::new();
    let mut done: BTreeMap<u32, Vec<Completion>> = BTreeMap::new();
    let mut late = 0;
    let mut died = None;
    while !nodes.is_empty() {
        match reported.recv().await.ok_or("all nodes have exited")? {
            Report::Runs { node, minute } => {
                let runners = runs.entry(minute).or_default();
                runners.push(node);
                under_way.insert((node, minute));
                print!("  minute {minute}: node {node} runs the job");
                match died {
                    None if minute == UNLUCKY => {
                        nodes.remove(&node).ok_or("the node has already exited")?.kill()?;
                        died = Some((node, Instant::now()));
                        println!(", and dies in the middle");
                    }
                    Some((_, since)) if minute == UNLUCKY => {
                        println!(" again, {:.1?} later", since.elapsed())
                    }
                    _ => println!(),
                }
            }
            Report::Done { node, minute, was_done, completion } => {
                under_way.remove(&(node, minute));
                late += usize::from(was_done && node == LATE.0);
                done.entry(minute).or_default().push(completion);
            }
            Report::Ended { node, how } => {
                how.map_err(|error| format!("node {node}: {error}"))?;
                nodes.remove(&node);
            }
        }
    }

    assert!(late > 0, "the late node found no completed minute");
    println!("node {} found {late} minutes already complete", LATE.0);
    let observer = leasehold::connect(&url).await?;
    for minute in 0..MINUTES {
        let recorded =
            occurrence(&observer, &job, minute).completion().await?.ok_or("a minute is not done")?;
        let (runs, done) = (&runs[&minute], &done[&minute]);
        assert!(done.iter().all(|seen| seen.result() == recorded.result()), "all nodes see the same result");
        // A second run is allowed only if the dead node was running this minute.
        let interrupted = under_way.iter().filter(|(_, of)| *of == minute).count();
        assert!((1..=1 + interrupted).contains(&runs.len()), "minute {minute} was run by {runs:?}");
        assert!(done.iter().filter(|seen| seen.ran_here()).count() <= 1, "completed once");
    }
    assert_eq!(runs[&UNLUCKY].len(), 2);
    println!("all {MINUTES} minutes are completed, each once; minute {UNLUCKY} started twice");
    observer.shutdown(Duration::from_secs(5)).await?;
    Ok(())
}

/// Runs the schedule on a node.
async fn run_node(shared: Arc<SharedState>, number: usize, runtime: Handle) -> Result<(), AnyError> {
    let node = leasehold::builder(&shared.url)?.ttl(TTL).runtime(runtime).connect().await?;
    shared.together.wait().await;
    let start = Instant::now() + if number == LATE.0 { LATE.1 } else { Duration::ZERO };
    let mut minutes = JoinSet::new();
    for minute in 0..MINUTES {
        let (shared, node) = (shared.clone(), node.clone());
        // Separate tasks keep a slow occurrence from delaying later occurrences.
        minutes.spawn(async move {
            sleep_until((start + minute * MINUTE).into()).await;
            run(&shared, &node, number, minute).await
        });
    }
    while let Some(ended) = minutes.join_next().await {
        ended??;
    }
    Ok(node.shutdown(Duration::from_secs(5)).await?)
}

async fn run(shared: &SharedState, node: &Coordinator, number: usize, minute: u32) -> Result<(), AnyError> {
    let occurrence = occurrence(node, &shared.job, minute);
    let was_done = occurrence.completion().await?.is_some();
    let Ok(completion) = occurrence
        .run(async |_held| {
            // The receiver outlives the nodes.
            let _ = shared.reports.send(Report::Runs { node: number, minute });
            if minute == UNLUCKY && !shared.unlucky.swap(true, Ordering::SeqCst) {
                // Hang until this node is killed.
                pending::<()>().await;
            }
            sleep(Duration::from_millis(20)).await;
            Ok::<_, Infallible>(format!("by node {number}"))
        })
        .await?;
    Ok(shared.reports.send(Report::Done { node: number, minute, was_done, completion })?)
}

/// Returns the occurrence for `minute`, with a retention longer than any node's delay.
fn occurrence(node: &Coordinator, job: &str, minute: u32) -> Once {
    node.once(job).retention(Duration::from_secs(60 * 60)).occurrence(format!("minute {minute}"))
}
