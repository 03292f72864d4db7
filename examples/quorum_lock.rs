//! A lock over a majority of independent services: `cargo run --example quorum_lock`.
//!
//! Workers increment a number under the lock. Then a holder loses its members in turn. The lock
//! survives the loss of a minority, and is lost with the majority.
//!
//! ```sh
//! cargo run --example quorum_lock   # three memory services, no server
//! cargo run --example quorum_lock --features redis -- \
//!     --url redis://a:6379 --url redis://b:6379 --url redis://c:6379
//! ci/with-servers.sh cargo run --example quorum_lock --features etcd,zookeeper,redis
//! ```

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use leasehold::{Coordinator, LossReason, QuorumLock, Recipe};
use leasehold_examples::{fresh_name, url_from_environment};
use lexopt::prelude::*;

type AnyError = Box<dyn std::error::Error + Send + Sync>;

const WORKERS: usize = 4;
const ROUNDS: usize = 10;

#[tokio::main]
async fn main() -> Result<(), AnyError> {
    let urls = urls()?;
    let name = fresh_name("quorum");
    println!("{WORKERS} workers, a majority of {}", urls.join(", "));

    let number = Arc::new(AtomicUsize::new(0));
    let start = Instant::now();
    let mut working = Vec::new();
    for _ in 0..WORKERS {
        working.push(tokio::spawn(work(urls.clone(), name.clone(), number.clone())));
    }
    for working in working {
        working.await??;
    }
    let counted = number.load(Ordering::SeqCst);
    assert_eq!(counted, WORKERS * ROUNDS, "no update is lost");
    println!("  {counted} updates, none lost, in {:?}", start.elapsed());

    let nodes = connect(&urls).await?;
    let lock = QuorumLock::new(labelled(&nodes), &name)?;
    let guard = lock.lock().await?;
    while !guard.members().iter().all(|member| member.is_held) {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    println!("A holder has all members. Without renewals, the lock lasts {:?}.", guard.remaining());
    let spare = nodes.len() - lock.majority();
    // A force-released member is not acquired again, unlike a member that was down.
    let admins = connect(&urls).await?;
    for (taken_away, admin) in (1..).zip(&admins) {
        admin.admin().grace(Duration::ZERO).force_release(Recipe::Mutex, &name, "the example").await?;
        if taken_away <= spare {
            assert!(guard.is_held());
            println!("  {taken_away} taken away: still held");
        } else {
            let lost = guard.lost().await;
            assert_eq!(lost.reason, LossReason::ForceReleased);
            println!("  {taken_away} taken away: lost, {lost}");
            break;
        }
    }
    assert!(!guard.is_held() && guard.release().await.is_err_and(|error| error.is_lost()));
    let again = lock.try_lock_for(Duration::from_secs(5)).await?.ok_or("the lock should be free")?;
    println!("  the remaining members are released, and the lock is free");
    again.release().await?;
    for node in nodes.into_iter().chain(admins) {
        node.shutdown(Duration::from_secs(5)).await?;
    }
    Ok(())
}

async fn work(urls: Vec<String>, name: String, number: Arc<AtomicUsize>) -> Result<(), leasehold::Error> {
    let nodes = connect(&urls).await?;
    let lock = QuorumLock::new(labelled(&nodes), &name)?;
    for _ in 0..ROUNDS {
        lock.with(|held| {
            let number = &number;
            async move {
                let read = number.load(Ordering::SeqCst);
                tokio::time::sleep(Duration::from_millis(1)).await;
                number.store(read + 1, Ordering::SeqCst);
                assert!(held.is_held());
            }
        })
        .await?;
    }
    for node in nodes {
        node.shutdown(Duration::from_secs(5)).await?;
    }
    Ok(())
}

/// Labels the members by their position. All processes must use the same labels.
fn labelled(nodes: &[Coordinator]) -> impl Iterator<Item = (String, Coordinator)> {
    nodes.iter().enumerate().map(|(at, node)| (format!("member {at}"), node.clone()))
}

async fn connect(urls: &[String]) -> Result<Vec<Coordinator>, leasehold::Error> {
    let mut nodes = Vec::new();
    for url in urls {
        nodes.push(leasehold::connect(url).await?);
    }
    Ok(nodes)
}

/// Returns the `--url` values. The default is the three services from the environment if all are
/// set, or else three memory services.
fn urls() -> Result<Vec<String>, lexopt::Error> {
    let mut urls = Vec::new();
    let mut arguments = lexopt::Parser::from_env();
    while let Some(argument) = arguments.next()? {
        match argument {
            Long("url") => urls.push(arguments.value()?.string()?),
            _ => return Err(argument.unexpected()),
        }
    }
    if urls.is_empty() {
        let services: Option<_> =
            ["etcd", "zookeeper", "redis"].into_iter().map(url_from_environment).collect();
        urls = services.unwrap_or_else(|| (1..=3).map(|at| format!("memory://member-{at}")).collect());
    }
    Ok(urls)
}
