//! A running holder that is cut off from the service, and detects the loss in time.

use std::error::Error;
use std::time::{Duration, Instant};

use leasehold::Coordinator;
use leasehold::memory::MemoryService;

/// Cuts a holder off and returns the report.
pub(crate) async fn run_scenario(ttl: Duration) -> Result<String, Box<dyn Error>> {
    let service = MemoryService::new();
    let connection = service.backend();
    let a = Coordinator::builder(connection.clone()).ttl(ttl).connect().await?;
    let b = Coordinator::builder(service.backend()).ttl(ttl).connect().await?;
    let guard = a.mutex("cut off").lock().await?;
    connection.cut();
    let cut = Instant::now();
    let mutex = b.mutex("cut off");
    let next = mutex.lock();
    tokio::pin!(next);
    let reason = tokio::select! {
        // The loss is only milliseconds earlier. Poll it first, in case both futures are ready.
        biased;
        reason = guard.lost() => reason,
        _ = &mut next => return Err("the lock was granted again before its holder was notified".into()),
    };
    let lost = cut.elapsed().as_secs_f64();
    let next = next.await?;
    let granted = cut.elapsed().as_secs_f64();
    next.release().await?;
    Ok(format!(
        "  A holder that runs, but is cut off from the service at +0.000 s:\n  \
         {lost:+.3} s  its lost() fired: {reason}\n  \
         {granted:+.3} s  {:.0} ms later the service granted the lock to the waiter",
        (granted - lost) * 1e3
    ))
}
