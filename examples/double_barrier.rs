//! A computation in synchronised steps: `cargo run --example double_barrier`.
//!
//! Three parties start and finish each of four steps together. Then a party dies during a step, and
//! the remaining parties get an error instead of waiting forever.
//!
//! To use a real service, enable its Cargo feature and pass `--url URL`.

use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use leasehold::ErrorKind;

const PARTIES: u32 = 3;
const STEPS: u32 = 4;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error + Send + Sync>> {
    let coordinator = leasehold::connect(&leasehold_examples::url_argument()?).await?;
    let barrier = coordinator.double_barrier("examples/steps", PARTIES);

    println!("{PARTIES} parties go through {STEPS} steps together.");
    let (begun, ended) = (Arc::new(AtomicU32::new(0)), Arc::new(AtomicU32::new(0)));
    let parties: Vec<_> = (1..=PARTIES)
        .map(|party| {
            let (barrier, begun, ended) = (barrier.clone(), begun.clone(), ended.clone());
            tokio::spawn(async move {
                for step in 0..STEPS {
                    let inside = barrier.enter().await?;
                    let early = ended.load(Ordering::SeqCst) < step * PARTIES;
                    begun.fetch_add(1, Ordering::SeqCst);
                    // Each party needs a different time.
                    tokio::time::sleep(Duration::from_millis(10 * u64::from(party))).await;
                    ended.fetch_add(1, Ordering::SeqCst);
                    inside.leave().await?;
                    let late = begun.load(Ordering::SeqCst) < (step + 1) * PARTIES;
                    if early || late {
                        return Err(format!("party {party} is out of step {step}").into());
                    }
                }
                Ok::<_, Box<dyn Error + Send + Sync>>(())
            })
        })
        .collect();
    for party in parties {
        party.await??;
    }
    println!("  all {} parts of the work are done, in step", ended.load(Ordering::SeqCst));

    println!("A party dies during a step.");
    let entering = |_| {
        tokio::spawn({
            let barrier = barrier.clone();
            async move { barrier.enter().await }
        })
    };
    let mut inside = Vec::new();
    for party in (1..=PARTIES).map(entering).collect::<Vec<_>>() {
        inside.push(party.await??);
    }
    let start = Instant::now();
    // A dead process has the same effect when its session expires.
    drop(inside.pop());
    let leaving: Vec<_> = inside.into_iter().map(|inside| tokio::spawn(inside.leave())).collect();
    for party in leaving {
        match party.await? {
            Err(error) if error.kind() == ErrorKind::PeerLost => println!("  notified: {error}"),
            other => return Err(format!("the loss was not reported: {other:?}").into()),
        }
    }
    println!("  after {:.1} ms, the parties can start a new round", start.elapsed().as_secs_f64() * 1e3);

    coordinator.shutdown(Duration::from_secs(5)).await?;
    Ok(())
}
