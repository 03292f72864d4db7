//! Uses a double barrier to make several parties start and finish each step together.

use std::time::Duration;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let url = std::env::args().nth(1).expect("pass a URL, such as memory://");
    let coordinator = leasehold::connect(&url).await?;
    let barrier = coordinator.double_barrier("steps", 3);

    let party = async |name| {
        for step in 1..=2 {
            let inside = barrier.enter().await?;
            println!("{name} computes step {step}");
            // Fails with `PeerLost` if a party died during the step.
            inside.leave().await?;
        }
        Ok::<_, leasehold::Error>(())
    };
    tokio::try_join!(party("ada"), party("bob"), party("cyd"))?;

    Ok(coordinator.shutdown(Duration::from_secs(5)).await?)
}
