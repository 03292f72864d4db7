//! Runs a closure under a mutex, waits for it with a timeout and shares a guard between tasks.

use std::time::Duration;

use leasehold::OptionalExt;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let url = std::env::args().nth(1).expect("pass a URL, such as memory://");
    let coordinator = leasehold::connect(&url).await?;
    let mutex = coordinator.mutex("invoices");

    // Prefer `with`, which cancels the closure if the lock is lost.
    mutex.with(async |held| println!("locked, with fencing token {}", held.fencing_token())).await?;

    // With a guard, it is up to you to check that you still hold the lock.
    let guard = mutex.lock().await?;
    let is_busy = mutex.try_lock_for(Duration::from_secs(1)).await.optional()?.is_none();
    if is_busy {
        println!("a second attempt times out, because the mutex is not reentrant");
    }

    // Share the guard instead. Dropping the last clone releases the lock.
    let guard = guard.share();
    let clone = guard.clone();
    tokio::spawn(async move { println!("a task uses token {}", clone.fencing_token()) }).await?;
    drop(guard);

    Ok(coordinator.shutdown(Duration::from_secs(5)).await?)
}
