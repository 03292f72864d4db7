//! Two clients take turns holding a mutex in MariaDB.
//!
//! ```sh
//! cargo run -- mysql://app:secret@127.0.0.1/locks/demo
//! ```

use std::error::Error;
use std::time::Duration;

use leasehold::Connector;
use leasehold_mysql_example::MySqlScheme;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let url = std::env::args().nth(1).ok_or("expected a URL: mysql://USER:PASSWORD@HOST/DATABASE")?;

    // Once the scheme is registered, the backend works like a built-in one.
    let connector = Connector::new().scheme(MySqlScheme)?;
    let alice = connector.connect(&url).await?;
    let bob = connector.connect(&url).await?;

    let guard = alice.mutex("report").lock().await?;
    println!("Alice holds the lock with token {}", guard.fencing_token());

    let error = bob.mutex("report").try_lock().await.expect_err("Alice still holds the lock");
    println!("Bob has to wait: {error}");
    guard.release().await?;

    let guard = bob.mutex("report").lock().await?;
    println!("Bob holds the lock with token {}", guard.fencing_token());
    guard.release().await?;

    let grace = Duration::from_secs(5);
    alice.shutdown(grace).await?;
    bob.shutdown(grace).await?;
    Ok(())
}
