//! Updates a cache without a stampede: concurrent misses share a single load, whether the value is
//! missing or has expired.

use std::error::Error;
use std::time::Duration;

use tokio::sync::RwLock;
use tokio::time::{Instant, sleep};

const LIFETIME: Duration = Duration::from_millis(500);

/// Stands in for a cache shared by all processes. Holds a value and its expiry time.
static CACHE: RwLock<Option<(u32, Instant)>> = RwLock::const_new(None);

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error + Send + Sync>> {
    let url = std::env::args().nth(1).expect("pass a URL, such as memory://");
    let coordinator = leasehold::connect(&url).await?;

    let lookup = async || {
        let fresh = match *CACHE.read().await {
            Some((users, expiry)) if Instant::now() < expiry => Some(users),
            _ => None,
        };
        Ok::<_, Box<dyn Error + Send + Sync>>(fresh)
    };
    let load = async |_held| {
        println!("counting the users in the database");
        sleep(Duration::from_millis(50)).await;
        *CACHE.write().await = Some((42, Instant::now() + LIFETIME));
        Ok(42)
    };
    let get = async || coordinator.single_flight("cache/users").get_or_load(lookup, load).await?;

    println!("served {:?}", tokio::try_join!(get(), get(), get())?);
    println!("served {} from the cache", get().await?);

    sleep(LIFETIME).await;
    println!("served {:?} after it expired", tokio::try_join!(get(), get(), get())?);

    Ok(coordinator.shutdown(Duration::from_secs(5)).await?)
}
