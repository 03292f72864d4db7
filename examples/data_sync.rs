//! Fenced replication with two syncers: `cargo run --example data_sync`.
//!
//! 1. Syncer A reads a batch of changes and loses its lock. In memory, its session expires. On a
//!    real service, an administrator forces the release.
//! 2. Syncer B continues from the replica's position and finishes.
//! 3. A's outdated batch arrives. The fenced replica rejects the batch. An unfenced replica accepts
//!    the batch and is corrupted.
//!
//! To use a real service, enable its Cargo feature and pass `--url URL`.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use leasehold::fencing::{FencedRegister, StaleToken};
use leasehold::memory::MemoryService;
use leasehold::{Coordinator, FencingToken, MutexGuard, Recipe};
use leasehold_examples::{fresh_name, url_argument};

type AnyError = Box<dyn std::error::Error + Send + Sync>;

const BATCH: usize = 10;

/// The rows after a number of changes.
#[derive(Debug, Clone, Default, PartialEq)]
struct Table {
    rows: BTreeMap<usize, usize>,
    changes: usize,
}

/// Consecutive changes of the source, as pairs of row and value.
#[derive(Clone)]
struct Batch {
    from: usize,
    changes: Vec<(usize, usize)>,
}

#[derive(Default)]
struct Databases {
    source: Mutex<Vec<(usize, usize)>>,
    fenced: FencedRegister<Table>,
    unfenced: Mutex<Table>,
}

#[tokio::main]
async fn main() -> Result<(), AnyError> {
    let url = url_argument()?;
    let (a, b) = (leasehold::connect(&url).await?, leasehold::connect(&url).await?);
    let (databases, lock) = (Arc::new(Databases::default()), fresh_name("data_sync"));
    databases.change(60);

    let guard = a.mutex(&lock).lock().await?;
    let token = guard.fencing_token();
    let behind = databases.sync_batches(token, 2)?;
    println!("A, token {token:?}: wrote 2 batches and reads the third; {behind} changes remain");
    let batch = databases.read(token)?.ok_or("no batch is left")?;
    let takes_over = tokio::spawn({
        let (mutex, databases) = (b.mutex(&lock), databases.clone());
        async move {
            let guard = mutex.lock().await?;
            let behind = databases.sync_batches(guard.fencing_token(), usize::MAX)?;
            println!("B, token {:?}: wrote the rest; {behind} changes remain", guard.fencing_token());
            let token = guard.fencing_token();
            guard.release().await?;
            Ok::<_, AnyError>(token)
        }
    });
    revoke_lock(&guard, &a, &b, &url).await?;
    println!("A: has lost the lock: {}", guard.lost().await);
    let next = takes_over.await??;

    // A check of the lock would not help: A's batch is already in flight.
    let late = databases.write(token, &batch);
    assert_eq!(late, Err(StaleToken { token, highest: next }));
    println!("A: its third batch arrives late, and is rejected");
    assert!(guard.release().await.is_err_and(|error| error.is_lost()));

    databases.change(5);
    let guard = a.mutex(&lock).lock().await?;
    let behind = databases.sync_batches(guard.fencing_token(), usize::MAX)?;
    println!(
        "A, token {:?}: locked again and wrote the rest; {behind} changes remain",
        guard.fencing_token()
    );
    let replica = databases.fenced.read(guard.fencing_token())?;
    guard.release().await?;

    let (source, unfenced) = (databases.whole_source(), databases.unfenced.lock().unwrap().clone());
    assert_eq!(replica, source);
    println!(
        "The replica is equal to its source: {} rows after {} changes.",
        source.rows.len(),
        source.changes
    );
    let wrong = source.rows.iter().filter(|(row, value)| unfenced.rows.get(row) != Some(value)).count();
    assert!(wrong > 0, "the unfenced replica should be corrupted");
    println!("The unfenced replica has {wrong} outdated rows.");

    for syncer in [a, b] {
        syncer.shutdown(Duration::from_secs(5)).await?;
    }
    Ok(())
}

/// Takes the lock away from A.
async fn revoke_lock(
    guard: &MutexGuard,
    a: &Coordinator,
    b: &Coordinator,
    url: &str,
) -> Result<(), AnyError> {
    if let Some(name) = url.strip_prefix("memory://") {
        let session = a.status().borrow().session.clone().ok_or("A has no session")?;
        let service = MemoryService::named(name.split('/').next().unwrap_or_default());
        assert!(service.expire_session(&session));
    } else {
        b.admin().grace(Duration::ZERO).force_release(Recipe::Mutex, guard.name(), "the example").await?;
    }
    Ok(())
}

impl Databases {
    /// Appends `times` changes to the source, cycling through its ten rows.
    fn change(&self, times: usize) {
        let mut source = self.source.lock().unwrap();
        let from = source.len();
        source.extend((from..from + times).map(|change| (change % 10, change)));
    }

    fn whole_source(&self) -> Table {
        let mut table = Table::default();
        table.apply(&Batch { from: 0, changes: self.source.lock().unwrap().clone() });
        table
    }

    /// Writes up to `batches` batches and returns the number of remaining changes.
    fn sync_batches(&self, token: FencingToken, batches: usize) -> Result<usize, StaleToken> {
        for _ in 0..batches {
            let Some(batch) = self.read(token)? else { break };
            self.write(token, &batch)?;
        }
        Ok(self.source.lock().unwrap().len() - self.fenced.read(token)?.changes)
    }

    /// Returns the batch at the replica's position. Also raises the fence against earlier holders.
    fn read(&self, token: FencingToken) -> Result<Option<Batch>, StaleToken> {
        let from = self.fenced.update(token, |replica| replica.changes)?;
        let changes: Vec<_> = self.source.lock().unwrap().iter().skip(from).take(BATCH).copied().collect();
        Ok(if changes.is_empty() { None } else { Some(Batch { from, changes }) })
    }

    fn write(&self, token: FencingToken, batch: &Batch) -> Result<(), StaleToken> {
        self.unfenced.lock().unwrap().apply(batch);
        // The fence check, the rows and the position are updated atomically.
        self.fenced.update(token, |replica| replica.apply(batch))
    }
}

impl Table {
    fn apply(&mut self, batch: &Batch) {
        self.rows.extend(batch.changes.iter().copied());
        self.changes = batch.from + batch.changes.len();
    }
}
