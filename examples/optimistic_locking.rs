//! Optimistic locking: a register rejects a write that is based on an old version.

use std::time::Duration;

use leasehold::OptionalExt;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let url = std::env::args().nth(1).expect("pass a URL, such as memory://");
    let coordinator = leasehold::connect(&url).await?;
    let seats = coordinator.register("seats");

    let version = seats.write("pilot").await?;
    for name in ["ada", "bob"] {
        let booked = seats.compare_and_set(version, format!("pilot, {name}")).await.optional()?;
        match booked {
            Some(version) => println!("{name} booked a seat (version {version})"),
            None => println!("{name} hit a conflict"),
        }
    }

    // `update` does the read-modify-write for you and retries on conflict.
    let update = seats.update(|seen| {
        let booked = seen?.value;
        Some([&booked[..], b", bob"].concat().into())
    });
    let updated = update.await?;
    println!("seats: {:?}", updated.written().ok_or("the register is empty")?.value);

    Ok(coordinator.shutdown(Duration::from_secs(5)).await?)
}
