//! A single reload of a cache entry for 100 requesters: `cargo run --example cache_refresh`.
//!
//! Each generation of the entry is an occurrence of a [`once`](Coordinator::once). A requester
//! without a usable value waits (`run`). A requester that accepts the old value serves it
//! immediately (`try_run`). If the loader dies, the next waiter takes over.
//!
//! With a mutex, every requester would acquire the lock in turn, only to find the work done. With
//! `once`, a single event wakes all waiters, and late requesters do not reload.
//!
//! To use a real service, enable its Cargo feature and pass `--url URL`.

use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use leasehold::Coordinator;
use leasehold_examples::node_thread::NodeThread;
use leasehold_examples::{fresh_name, url_argument};
use tokio::sync::{Barrier, oneshot, watch};
use tokio::task::JoinSet;

type AnyError = Box<dyn std::error::Error + Send + Sync>;

const NODES: usize = 4;
const REQUESTERS: usize = 100;
const TTL: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, PartialEq)]
struct Entry {
    generation: u64,
    expired: bool,
}

/// The cache and the database, shared by all nodes.
struct SharedState {
    /// The name of the entry.
    key: String,
    /// The cache has this entry only.
    cache: Mutex<Option<Entry>>,
    /// The number of loads started.
    loads: watch::Sender<usize>,
    /// `true` while the database replies.
    answers: watch::Sender<bool>,
}

/// The served entry, and `true` if this requester loaded it.
type Served = (Entry, bool);

#[tokio::main]
async fn main() -> Result<(), AnyError> {
    let url = url_argument()?;
    let mut nodes = Vec::new();
    for _ in 0..NODES {
        nodes.push(leasehold::builder(&url)?.ttl(TTL).connect().await?);
    }
    let shared = Arc::new(SharedState {
        key: fresh_name("users"),
        cache: Mutex::default(),
        loads: watch::Sender::new(0),
        answers: watch::Sender::new(true),
    });
    println!("{REQUESTERS} requesters on {NODES} nodes over {}", nodes[0].backend_name());

    let start = Instant::now();
    let served = collect(spawn_requesters(&nodes, &shared, false)).await?;
    assert!(served.iter().all(|(entry, _)| entry.generation == 1));
    assert_eq!((shared.loads(), loaders(&served)), (1, 1));
    println!("  empty cache:       1 requester loads, the rest wait; {:.1?}", start.elapsed());

    shared.expire();
    // The database replies only after the first requester is served.
    shared.answers.send_replace(false);
    let mut requesters = spawn_requesters(&nodes, &shared, true);
    let first = requesters.join_next().await.ok_or("no requester finished")???;
    assert_eq!((first.0.generation, first.1), (1, false), "the old value is served during the load");
    shared.answers.send_replace(true);
    let mut served = collect(requesters).await?;
    served.push(first);
    let old = served.iter().filter(|(entry, _)| entry.generation == 1).count();
    assert!(served.iter().all(|(entry, _)| entry.generation <= 2));
    assert_eq!((shared.loads(), loaders(&served)), (2, 1));
    println!("  old value allowed: 1 requester loads, {old} get the old value");

    shared.expire();
    shared.answers.send_replace(false);
    let (ended, has_ended) = oneshot::channel();
    let doomed = NodeThread::start("doomed".into(), {
        let (url, shared) = (url.clone(), shared.clone());
        async move |runtime| {
            let refreshed = async {
                let node = leasehold::builder(&url)?.ttl(TTL).runtime(runtime).connect().await?;
                let seen = shared.cached_entry();
                get(&node, &shared, seen, false).await
            };
            let _ = ended.send(refreshed.await);
        }
    })?;
    tokio::select! {
        loads = shared.wait_for_loads(3) => loads?,
        how = has_ended => return Err(format!("the node ended before loading: {how:?}").into()),
    }
    doomed.kill()?;
    let start = Instant::now();
    shared.answers.send_replace(true);
    let served = collect(spawn_requesters(&nodes, &shared, false)).await?;
    assert!(served.iter().all(|(entry, _)| entry.generation == 3));
    assert_eq!((shared.loads(), loaders(&served)), (4, 1), "one more load than refreshes");
    println!("  the loader dies:   a waiter takes over, the rest wait; {:.1?}", start.elapsed());

    for node in nodes {
        node.shutdown(Duration::from_secs(5)).await?;
    }
    Ok(())
}

/// Spawns requesters that all read the cache before any refresh starts.
fn spawn_requesters(
    nodes: &[Coordinator],
    shared: &Arc<SharedState>,
    old_will_do: bool,
) -> JoinSet<Result<Served, AnyError>> {
    let together = Arc::new(Barrier::new(REQUESTERS));
    let mut requesters = JoinSet::new();
    for number in 0..REQUESTERS {
        let (node, shared, together) = (nodes[number % NODES].clone(), shared.clone(), together.clone());
        requesters.spawn(async move {
            let seen = shared.cached_entry();
            together.wait().await;
            get(&node, &shared, seen, old_will_do).await
        });
    }
    requesters
}

/// Returns the cached entry, or refreshes it if it has expired.
async fn get(
    node: &Coordinator,
    shared: &SharedState,
    seen: Option<Entry>,
    old_will_do: bool,
) -> Result<Served, AnyError> {
    let generation = match &seen {
        Some(entry) if !entry.expired => return Ok((entry.clone(), false)),
        Some(entry) => entry.generation + 1,
        None => 1,
    };
    let refresh = node.once(&shared.key).occurrence(generation.to_string());
    let load = async |_| {
        shared.load(generation).await;
        Ok::<_, Infallible>("")
    };
    let Ok(done) = match seen.filter(|_| old_will_do) {
        Some(old) => match refresh.try_run(load).await? {
            Some(done) => done,
            None => return Ok((old, false)),
        },
        None => refresh.run(load).await?,
    };
    Ok((shared.cached_entry().ok_or("the loaded entry is missing")?, done.ran_here()))
}

async fn collect(mut requesters: JoinSet<Result<Served, AnyError>>) -> Result<Vec<Served>, AnyError> {
    let mut served = Vec::new();
    while let Some(each) = requesters.join_next().await {
        served.push(each??);
    }
    Ok(served)
}

fn loaders(served: &[Served]) -> usize {
    served.iter().filter(|(_, loaded)| *loaded).count()
}

impl SharedState {
    fn cached_entry(&self) -> Option<Entry> {
        self.cache.lock().unwrap().clone()
    }

    fn expire(&self) {
        if let Some(entry) = &mut *self.cache.lock().unwrap() {
            entry.expired = true;
        }
    }

    fn loads(&self) -> usize {
        *self.loads.borrow()
    }

    /// Waits until `loads` loads have started.
    async fn wait_for_loads(&self, loads: usize) -> Result<(), AnyError> {
        self.loads.subscribe().wait_for(|begun| *begun == loads).await?;
        Ok(())
    }

    /// Loads the entry from the database into the cache.
    async fn load(&self, generation: u64) {
        self.loads.send_modify(|loads| *loads += 1);
        // Cannot fail: `self` owns the sender.
        let _ = self.answers.subscribe().wait_for(|answers| *answers).await;
        let mut cache = self.cache.lock().unwrap();
        // The generation acts as the fence: a stale loader finds its own or a later generation.
        // Tokens cannot be used, because each occurrence has its own queue.
        if cache.as_ref().map_or(0, |entry| entry.generation) + 1 == generation {
            *cache = Some(Entry { generation, expired: false });
        }
    }
}
