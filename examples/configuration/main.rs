//! Live configuration: every process watches the registers that define a partition's items.
//! Needs `--features serde`.

mod tenants;

use std::time::Duration;

use tenants::Settings;
use tokio::sync::mpsc;

#[tokio::main]
async fn main() -> Result<(), leasehold::BoxError> {
    let url = std::env::args().nth(1).expect("pass a URL, such as memory://");
    let coordinator = leasehold::connect(&url).await?;
    let (report, mut reports) = mpsc::unbounded_channel();
    let shutdown = leasehold::CancellationToken::new();

    let serving = tenants::serve(&coordinator, shutdown.cancelled(), async move |tenant, mut tenants| {
        loop {
            let settings = tenants.borrow_and_update().get(tenant.item()).cloned();
            if let Some(settings) = settings {
                println!("{} works with batches of {}", tenant.item(), settings.batch_size);
                report.send(settings)?;
            }

            tenant.unless_stopped(tenants.changed()).await??;
        }
    });

    // An operator adds a tenant, changes its settings, and removes it.
    let operating = async {
        for settings in [Settings { batch_size: 100 }, Settings { batch_size: 500 }] {
            tenants::set(&coordinator, "acme", Some(settings.clone())).await?;
            while let Some(reported) = reports.recv().await {
                if reported == settings {
                    break;
                }
            }
        }

        tenants::set(&coordinator, "acme", None).await?;
        shutdown.cancel();
        Ok(())
    };
    tokio::try_join!(serving, operating)?;

    Ok(coordinator.shutdown(Duration::from_secs(5)).await?)
}
