//! A concurrency limit across processes: `cargo run --example semaphore`.
//!
//! Twelve exports share three permits. Then a large request waits, and small requests do not
//! overtake it.
//!
//! To use a real service, enable its Cargo feature and pass `--url URL`.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use leasehold::Semaphore;
use leasehold_examples::url_argument;

const PERMITS: u32 = 3;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    let url = url_argument()?;
    let processes = [leasehold::connect(&url).await?, leasehold::connect(&url).await?];

    println!("Twelve exports over {}, {PERMITS} at a time.", processes[0].backend_name());
    let running = Arc::new((AtomicU32::new(0), AtomicU32::new(0)));
    let exports: Vec<_> = (0..12)
        .map(|number| {
            let exports = processes[number % 2].semaphore("exports", PERMITS);
            tokio::spawn(export(exports, running.clone()))
        })
        .collect();
    for export in exports {
        export.await??;
    }
    let most = running.1.load(Ordering::SeqCst);
    println!("  all done; at most {most} ran at the same time");
    assert_eq!(most, PERMITS, "the limit is reached and not exceeded");

    println!("One permit is in use, and a request for all of them waits.");
    let (small, large) =
        (processes[0].semaphore("exports", PERMITS), processes[1].semaphore("exports", PERMITS));
    let held = small.acquire().await?;
    let waiting = tokio::spawn(async move { large.acquire_many(PERMITS).await });
    // `try_acquire` succeeds until the large request is in the queue.
    while let Some(permit) = small.try_acquire().await? {
        permit.release().await?;
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    println!("  two permits are free, but try_acquire does not overtake the waiter");
    let behind = tokio::spawn({
        let small = small.clone();
        async move { small.acquire().await }
    });
    held.release().await?;
    let all = waiting.await??;
    assert!(!behind.is_finished() && all.count() == PERMITS);
    println!("  the large request has all {} permits, and a later request waits", all.count());

    all.release().await?;
    behind.await??.release().await?;
    for process in processes {
        process.shutdown(Duration::from_secs(5)).await?;
    }
    Ok(())
}

/// Runs an export, and tracks the current and the maximum number of concurrent exports.
async fn export(exports: Semaphore, running: Arc<(AtomicU32, AtomicU32)>) -> Result<(), leasehold::Error> {
    exports
        .with(|_held| async move {
            let now = running.0.fetch_add(1, Ordering::SeqCst) + 1;
            running.1.fetch_max(now, Ordering::SeqCst);
            tokio::time::sleep(Duration::from_millis(20)).await;
            running.0.fetch_sub(1, Ordering::SeqCst);
        })
        .await
}
