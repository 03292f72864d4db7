//! Locks two accounts for transfers in opposite directions, without deadlocking.

use std::time::Duration;

use leasehold::composite::MultiLock;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let url = std::env::args().nth(1).expect("pass a URL, such as memory://");
    let coordinator = leasehold::connect(&url).await?;

    let transfer = async |from: &str, to: &str| {
        // Members are always locked in the same order, no matter how you list them.
        let accounts =
            MultiLock::new().member("bank", coordinator.mutex(from)).member("bank", coordinator.mutex(to));
        let pay = accounts.with(async |held| {
            println!("{from} pays {to}, with {:?}", held.member_fencing_token("bank", from));
        });
        pay.await
    };
    tokio::try_join!(transfer("alice", "bob"), transfer("bob", "alice"))?;

    Ok(coordinator.shutdown(Duration::from_secs(5)).await?)
}
