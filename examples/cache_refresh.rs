//! Updates a cache without a stampede: concurrent misses share a single load, whether the value is
//! missing or has expired. `profile` falls back to a stale value if the service is overloaded.

use std::time::Duration;

use leasehold::{BoxError, Coordinator, ErrorKind};
use tokio::sync::RwLock;
use tokio::time::{Instant, sleep};

const LIFETIME: Duration = Duration::from_millis(500);
const TIMEOUT: Duration = Duration::from_millis(500);

/// Stands in for a cache shared by all processes. Holds a value and its expiry time.
static CACHE: RwLock<Option<(u32, Instant)>> = RwLock::const_new(None);

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let url = std::env::args().nth(1).expect("pass a URL, such as memory://");
    let coordinator = leasehold::connect(&url).await?;

    let lookup = async || {
        let fresh = match *CACHE.read().await {
            Some((users, expiry)) if Instant::now() < expiry => Some(users),
            _ => None,
        };
        Ok::<_, BoxError>(fresh)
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

    println!("served the profile {:?}", profile(&coordinator, 1).await?);

    Ok(coordinator.shutdown(Duration::from_secs(5)).await?)
}

/// Returns `None` if we are too busy and have no stale value. Answer with HTTP 503 in that case.
async fn profile(coordinator: &Coordinator, user: u64) -> Result<Option<String>, BoxError> {
    let flight = coordinator.single_flight(format!("profile/{user}"));
    let call = flight.try_get_or_load_for(TIMEOUT, move || fresh_value(user), move |_| load_and_store(user));
    match call.await {
        Ok(profile) => Ok(Some(profile?)),
        Err(error) => match error.kind() {
            // Someone else is loading, the service is down or overloaded, or the session is full.
            ErrorKind::Busy | ErrorKind::Unavailable | ErrorKind::TooLarge => stale_value(user).await,
            _ => Err(error.into()),
        },
    }
}

// These stand in for your cache and database.
async fn fresh_value(_user: u64) -> Result<Option<String>, BoxError> {
    Ok(None)
}

async fn stale_value(_user: u64) -> Result<Option<String>, BoxError> {
    Ok(None)
}

async fn load_and_store(_user: u64) -> Result<String, BoxError> {
    Ok("Ada".into())
}
