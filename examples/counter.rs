//! Uses a counter to hand out unique ticket numbers to concurrent callers.

use std::time::Duration;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let url = std::env::args().nth(1).expect("pass a URL, such as memory://");
    let coordinator = leasehold::connect(&url).await?;
    let tickets = coordinator.counter("tickets");

    let numbers = tokio::try_join!(tickets.add(1), tickets.add(1), tickets.add(1))?;
    println!("issued tickets {numbers:?}");
    println!("{} tickets in total", tickets.read().await?);

    Ok(coordinator.shutdown(Duration::from_secs(5)).await?)
}
