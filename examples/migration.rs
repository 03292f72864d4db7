//! Moves a lock to another service without downtime, using dual writes. Takes two URLs.
//!
//! In production, you would roll out each step to all workers. See `MultiLock` for the rules.

use std::time::Duration;

use leasehold::composite::MultiLock;
use leasehold::fencing::FencedRegister;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let url = |n| std::env::args().nth(n).expect("pass two URLs, such as memory://old memory://new");
    let old = leasehold::connect(&url(1)).await?;
    // The epoch makes every new token higher than all old tokens.
    let new = leasehold::builder(url(2))?.epoch(1).connect().await?;

    let store = FencedRegister::new(0);
    let add_order = |token| store.update(token, |orders| *orders += 1);

    // Step 1: take the lock on the old service.
    old.mutex("orders").with(async |held| add_order(held.fencing_token())).await??;

    // Step 2: take the lock on both services, but keep sending the old token.
    let both = MultiLock::new().member("old", old.mutex("orders")).member("new", new.mutex("orders"));
    let guard = both.lock().await?;
    let token = |label| guard.member_fencing_token(label, "orders").ok_or("unknown member");
    add_order(token("old")?)?;

    // Step 3: send the token that the fence expects.
    let expected = if store.fence().exclusive().epoch() == 1 { "new" } else { "old" };
    add_order(token(expected)?)?;

    // Step 4: a single worker hands the fence over.
    store.hand_over(token("old")?, token("new")?)?;
    guard.release().await?;

    // Step 5: take the lock on the new service only.
    new.mutex("orders").with(async |held| add_order(held.fencing_token())).await??;
    println!("{} orders are stored", store.into_inner());

    old.shutdown(Duration::from_secs(5)).await?;
    Ok(new.shutdown(Duration::from_secs(5)).await?)
}
