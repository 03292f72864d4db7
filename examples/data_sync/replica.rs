//! A replica, which claims its share of the tenants and copies their orders.

use std::time::Duration;

use leasehold::group::OwnedItem;
use leasehold::{BoxError, Coordinator};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::databases::{Copier, Databases};

/// How often to poll a tenant that has no new orders.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Copies orders for this replica's tenants until `shutdown` resolves.
pub(crate) async fn run(
    url: &str,
    databases: Databases,
    tenants: Vec<String>,
    shutdown: impl Future,
) -> Result<(), BoxError> {
    let coordinator = leasehold::connect(url).await?;
    let partition = coordinator.group("order-sync").partition(tenants)?;

    // Whenever a tenant's task exits, it is restarted and resumes from the checkpoint.
    partition.run(shutdown, |tenant| copy_orders(databases, tenant)).await?;

    print_last_failure(&coordinator);
    Ok(coordinator.shutdown(Duration::from_secs(5)).await?)
}

/// Copies a tenant's orders in batches until it fails or is asked to stop.
async fn copy_orders(databases: Databases, tenant: OwnedItem) -> Result<(), BoxError> {
    let name = tenant.item().to_owned();
    let token = tenant.fencing_token();
    let mut copier = spawn_blocking(move || Copier::claim(&databases, name, token)).await??;

    loop {
        tenant.check_stop()?;

        // SQLite calls need a blocking thread, which keeps running even if the lock is lost. That
        // is why each batch is fenced.
        let batch = spawn_blocking(move || copier.copy_batch().map(|copied| (copier, copied)));
        let copied;
        (copier, copied) = batch.await??;

        if copied == 0 {
            tenant.unless_stopped(sleep(POLL_INTERVAL)).await?;
        }
    }
}

/// A real application would install a `tracing` subscriber instead, to log every failure.
fn print_last_failure(coordinator: &Coordinator) {
    if let Some(failure) = &coordinator.status().borrow().last_failure {
        println!("  a replica's last failure: {failure}");
    }
}
