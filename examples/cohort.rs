//! Passes a contended mutex between tasks in one process without contacting the service.

use std::time::Duration;

use leasehold::cohort::CohortConfig;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let url = std::env::args().nth(1).expect("pass a URL, such as memory://");
    let coordinator = leasehold::connect(&url).await?;

    // After ten turns, the process goes to the back of the queue.
    let stock = coordinator.mutex("stock").cohort(CohortConfig::new().max_turns(10));
    let sell = |order| {
        stock.with(async move |held| {
            println!("order {order} has token {}", held.fencing_token());
        })
    };
    tokio::try_join!(sell(1), sell(2), sell(3))?;

    Ok(coordinator.shutdown(Duration::from_secs(5)).await?)
}
