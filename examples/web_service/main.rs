//! Runs three replicas of an axum service. The part to copy into your own project is `replica.rs`.
//!
//! ```sh
//! cargo run --example web_service --features axum,log
//! curl 127.0.0.1:3001/status                                # which replica leads?
//! curl -X POST 127.0.0.1:3001/users/7/export &              # takes two seconds
//! curl -X POST 127.0.0.1:3002/users/7/export --include      # 409 Conflict
//! curl -X POST 127.0.0.1:3003/report                        # runs the nightly job now
//! ```
//!
//! You can pass a URL followed by a port for each replica. With a real service, try starting one
//! process per port and stopping the leader with Ctrl-C: another replica takes over immediately.

mod replica;

use std::error::Error;

use leasehold::CancellationToken;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error + Send + Sync>> {
    // leasehold logs failed work and lost locks through `tracing`.
    #[cfg(feature = "log")]
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();

    let mut arguments = std::env::args().skip(1);
    let url = arguments.next().unwrap_or("memory://".into());
    let mut ports = arguments.map(|port| port.parse()).collect::<Result<Vec<u16>, _>>()?;
    if ports.is_empty() {
        ports = vec![3001, 3002, 3003];
    }

    let shutdown = CancellationToken::new();
    let signal = leasehold::shutdown_signal();
    let mut replicas = JoinSet::new();
    for port in ports {
        let listener = TcpListener::bind(("127.0.0.1", port)).await?;
        let coordinator = leasehold::connect(&url).await?;
        replicas.spawn(replica::run(coordinator, listener, shutdown.clone()));
    }

    tokio::spawn(async move {
        signal.await;
        shutdown.cancel();
    });

    while let Some(outcome) = replicas.join_next().await {
        outcome??;
    }
    Ok(())
}
