//! Cache update: concurrent misses cause a single load.

use std::collections::HashMap;
use std::time::Duration;

use tokio::sync::RwLock;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let url = std::env::args().nth(1).unwrap_or("memory://".into());
    let coordinator = leasehold::connect(&url).await?;
    // A stand-in for a cache that all processes share.
    let cache = RwLock::new(HashMap::new());

    let get = async |key: &'static str| {
        if let Some(&value) = cache.read().await.get(key) {
            return Ok(value);
        }
        let mutex = coordinator.mutex(format!("cache/{key}"));
        let refresh = mutex.with(async |_held| {
            // The previous holder may have loaded the value during the wait.
            if let Some(&value) = cache.read().await.get(key) {
                return value;
            }
            println!("loading {key} from the database");
            tokio::time::sleep(Duration::from_millis(50)).await;
            cache.write().await.insert(key, 42);
            42
        });
        refresh.await
    };
    println!("served {:?}", tokio::try_join!(get("users"), get("users"), get("users"))?);
    Ok(coordinator.shutdown(Duration::from_secs(5)).await?)
}
