//! Fences your own ZooKeeper nodes, so that a former holder's transaction is rejected.

use leasehold::fencing::ZooKeeperCondition;
use zookeeper_client::{Acls, CheckWriteError, Client, CreateMode, Error};

async fn write(client: &Client, condition: &ZooKeeperCondition, value: &[u8]) -> Result<bool, Error> {
    let mut transaction = client.new_check_writer(&condition.full_path(), None)?;
    transaction.add_set_data("/routes", value, None)?;

    match transaction.commit().await {
        Ok(_) => Ok(true),
        Err(CheckWriteError::CheckFailed { source: Error::NoNode }) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let host = std::env::args().nth(1).unwrap_or("127.0.0.1:2181".into());
    let client = Client::connect(&host).await?;
    client.mkdir("/routes", &CreateMode::Persistent.with_acls(Acls::anyone_all())).await?;
    let coordinator = leasehold::connect(&format!("zookeeper://{host}")).await?;

    let guard = coordinator.mutex("routes").lock().await?;
    let condition = guard.zookeeper_condition()?;
    let is_written = write(&client, &condition, b"fresh").await?;
    println!("the holder's write succeeded: {is_written}");

    // Give up the lock, as if the holder had been paused for longer than the TTL.
    guard.release().await?;
    let is_written = write(&client, &condition, b"stale").await?;
    println!("the former holder's write succeeded: {is_written}");
    Ok(())
}
