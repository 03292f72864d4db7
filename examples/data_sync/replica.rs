//! A replica: its share of the tenants, and the work for a tenant.

use std::time::Duration;

use leasehold::group::OwnedItem;
use leasehold::{BoxError, Coordinator};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::databases::{Copier, Databases};

/// The time between two looks at a tenant without new orders.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Copies the orders of this replica's tenants, until `shutdown` resolves.
pub(crate) async fn run(
    url: &str,
    databases: Databases,
    tenants: Vec<String>,
    shutdown: impl Future,
) -> Result<(), BoxError> {
    let coordinator = leasehold::connect(url).await?;
    let partition = coordinator.group("order-sync").partition(tenants)?;

    // Whenever the work of a tenant ends, it starts again at the checkpoint.
    partition.run(shutdown, |tenant| copy_orders(databases, tenant)).await?;

    print_last_failure(&coordinator);
    Ok(coordinator.shutdown(Duration::from_secs(5)).await?)
}

/// Copies the orders of a tenant, batch by batch. Ends only with an error, such as a stop.
async fn copy_orders(databases: Databases, tenant: OwnedItem) -> Result<(), BoxError> {
    let name = tenant.item().to_owned();
    let token = tenant.fencing_token();
    let mut copier = spawn_blocking(move || Copier::claim(&databases, name, token)).await??;

    loop {
        tenant.check_stop()?;

        // SQLite blocks its thread. The thread runs on after a loss, so each batch is fenced.
        let batch = spawn_blocking(move || copier.copy_batch().map(|copied| (copier, copied)));
        let copied;
        (copier, copied) = batch.await??;

        if copied == 0 {
            tenant.unless_stopped(sleep(POLL_INTERVAL)).await?;
        }
    }
}

/// A service would install a subscriber of `tracing` instead, which logs each failure.
fn print_last_failure(coordinator: &Coordinator) {
    if let Some(failure) = &coordinator.status().borrow().last_failure {
        println!("  a replica's last failure: {failure}");
    }
}
