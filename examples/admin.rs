//! Lists a lock's contenders and forces its release.

use std::time::Duration;

use leasehold::admin::Recipe;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let url = std::env::args().nth(1).expect("pass a URL, such as memory://");
    let coordinator = leasehold::connect(&url).await?;
    let stuck = coordinator.mutex("deploy").lock().await?;

    let admin = coordinator.admin().grace(Duration::from_millis(500));
    for contender in admin.contenders(Recipe::Mutex, "deploy").await? {
        println!("{contender}");
    }

    // This asks the holder first, giving it the grace period to release the lock on its own.
    admin.force_release(Recipe::Mutex, "deploy", "ops: maintenance").await?;
    println!("the holder is notified: {}", stuck.lost().await);

    drop(stuck);
    Ok(coordinator.shutdown(Duration::from_secs(5)).await?)
}
