//! Data synchronisation: workers copy batches to a fenced replica, without duplicates.

use std::time::Duration;

use leasehold::fencing::FencedRegister;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let url = std::env::args().nth(1).unwrap_or("memory://".into());
    let coordinator = leasehold::connect(&url).await?;
    // Stand-ins for two databases.
    let source = ["a", "b", "c", "d", "e"];
    let replica = FencedRegister::new(Vec::<&str>::new());

    let mutex = coordinator.mutex("replica");
    let copy_batch = || {
        mutex.with(async |held| {
            let token = held.fencing_token();
            // The read raises the fence, so a late batch of an earlier holder is rejected.
            let position = replica.read(token)?.len();
            println!("copying from row {position} with token {token}");
            replica.update(token, |rows| rows.extend(source.iter().skip(position).take(2)))
        })
    };
    let (first, second, third) = tokio::try_join!(copy_batch(), copy_batch(), copy_batch())?;
    first.and(second).and(third)?;
    println!("the replica has {:?}", replica.into_inner());
    Ok(coordinator.shutdown(Duration::from_secs(5)).await?)
}
