//! Workers that divide twelve shards: `cargo run --example group`.
//!
//! Three workers join a group, and an observer prints the events. Each shard has a single owner at
//! a time. When a worker leaves, only its shards move.
//!
//! To use a real service, enable its Cargo feature and pass `--url URL`.

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use leasehold::{Coordinator, GroupEvent, OwnedItem};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::timeout;

const SHARDS: usize = 12;
const GROUP: &str = "examples/workers";

/// The worker of each shard.
type Owners = BTreeMap<String, &'static str>;

struct Worker {
    leave: oneshot::Sender<()>,
    running: JoinHandle<Result<(), leasehold::Error>>,
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error + Send + Sync>> {
    let coordinator = leasehold::connect(&leasehold_examples::url_argument()?).await?;
    let mut events = coordinator.group(GROUP).events()?;
    let owners = Arc::new(watch::Sender::new(Owners::new()));

    println!("Three workers join.");
    let names = ["ada", "bob", "cyd"];
    let mut workers = names.map(|name| (name, start(&coordinator, name, owners.clone()))).into_iter();
    for _ in names {
        match events.next().await {
            Some(GroupEvent::Joined(member)) => {
                println!(
                    "  {} joined, in process {}",
                    String::from_utf8_lossy(&member.value),
                    member.holder.pid
                );
            }
            other => return Err(format!("expected a join, got {other:?}").into()),
        }
    }
    let before = wait_until_balanced(&owners, &names).await?;
    show(&before);

    let (name, worker) = workers.next().ok_or("no workers")?;
    println!("{name} leaves.");
    worker.leave.send(()).map_err(|()| "the worker ended early")?;
    worker.running.await??;
    match events.next().await {
        Some(GroupEvent::Left(member)) if member.value == name => {
            println!("  the group reports the departure")
        }
        other => return Err(format!("expected {name} to leave, got {other:?}").into()),
    }
    let after = wait_until_balanced(&owners, &names[1..]).await?;
    show(&after);
    let moved: Vec<_> = before.iter().filter(|(shard, owner)| after.get(*shard) != Some(owner)).collect();
    println!("  {} of {SHARDS} shards have moved", moved.len());
    if moved.iter().any(|(_, owner)| **owner != name) {
        return Err("a shard moved although its owner stayed".into());
    }

    for (_, worker) in workers {
        worker.leave.send(()).map_err(|()| "the worker ended early")?;
        worker.running.await??;
    }
    coordinator.shutdown(Duration::from_secs(5)).await?;
    println!("All have left.");
    Ok(())
}

/// Starts a worker. In production, each worker would be a process.
fn start(coordinator: &Coordinator, name: &'static str, owners: Arc<watch::Sender<Owners>>) -> Worker {
    let group = coordinator.group(GROUP);
    let (leave, told) = oneshot::channel::<()>();
    let running = tokio::spawn(async move {
        let shards = (0..SHARDS).map(|number| format!("shard-{number:02}"));
        let work = |shard: OwnedItem| {
            let owners = owners.clone();
            async move {
                owners.send_modify(|owners| {
                    owners.insert(shard.item().to_owned(), name);
                });
                // Real work would pass the fencing token to its storage.
                shard.cancellation_token().cancelled().await;
                owners.send_modify(|owners| {
                    owners.remove(shard.item());
                });
            }
        };
        let told = async {
            // Also stop if the sender is dropped.
            let _ = told.await;
        };
        group.partition(shards)?.value(name).run(told, work).await
    });
    Worker { leave, running }
}

/// Waits until the workers in `names` own all shards and the assignment is stable.
async fn wait_until_balanced(
    owners: &watch::Sender<Owners>,
    names: &[&'static str],
) -> Result<Owners, Box<dyn Error + Send + Sync>> {
    let mut owners = owners.subscribe();
    let settled = async {
        loop {
            let now = owners.borrow_and_update().clone();
            let moves = timeout(Duration::from_millis(300), owners.changed()).await.is_ok();
            if !moves && now.len() == SHARDS && now.values().all(|owner| names.contains(owner)) {
                return now;
            }
        }
    };
    Ok(timeout(Duration::from_secs(30), settled).await?)
}

fn show(owners: &Owners) {
    let mut shards = BTreeMap::<_, Vec<_>>::new();
    for (shard, owner) in owners {
        shards.entry(*owner).or_default().push(shard.trim_start_matches("shard-"));
    }
    for (owner, shards) in shards {
        println!("  {owner} works on {}", shards.join(" "));
    }
}
