//! Fences your own etcd keys, so that a former holder's transaction is rejected.

use etcd_client::{Client, Compare, CompareOp, Txn, TxnOp};
use leasehold::fencing::EtcdCondition;

fn if_held(EtcdCondition { key, create_revision, value_bounds, .. }: &EtcdCondition) -> Vec<Compare> {
    let mut all = vec![Compare::create_revision(key.as_str(), CompareOp::Equal, *create_revision)];
    if let Some((lower, upper)) = value_bounds {
        all.push(Compare::value(key.as_str(), CompareOp::Greater, lower.as_str()));
        all.push(Compare::value(key.as_str(), CompareOp::Less, upper.as_str()));
    }
    all
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let host = std::env::args().nth(1).unwrap_or("127.0.0.1:2379".into());
    let mut client = Client::connect([&host], None).await?;
    let coordinator = leasehold::connect(&format!("etcd://{host}")).await?;

    let guard = coordinator.mutex("routes").lock().await?;
    let condition = guard.etcd_condition()?;
    let put = |value| Txn::new().when(if_held(&condition)).and_then([TxnOp::put("routes", value, None)]);
    let fresh = client.txn(put("fresh")).await?;
    println!("the holder's write succeeded: {}", fresh.succeeded());

    // Give up the lock, as if the holder had been paused for longer than the TTL.
    guard.release().await?;
    let stale = client.txn(put("stale")).await?;
    println!("the former holder's write succeeded: {}", stale.succeeded());
    Ok(())
}
