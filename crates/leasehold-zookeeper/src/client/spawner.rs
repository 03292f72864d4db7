//! Runs the client crate's background task on Tokio.
//!
//! zookeeper-client finds Tokio through a symbol that the `x86_64-pc-windows-gnu` linker discards,
//! which makes it panic with "no spawner". To avoid this, we specify the runtime whenever we
//! connect. The only other tasks that the client spawns are for its own lock recipe, which
//! leasehold doesn't use.

use std::future::poll_fn;
use std::pin::pin;

use spawns_core::{Spawn, Task};
use zookeeper_client::{Client, Connector, Error};

use super::mute_logs::muted;

/// Connects like [`Connector::connect`], with the session's task on the current Tokio runtime. The
/// client's logs are [muted](super::mute_logs).
pub(crate) async fn connect_on_tokio(connector: Connector, connect_string: &str) -> Result<Client, Error> {
    let mut connecting = pin!(muted(connector.connect(connect_string)));

    poll_fn(|context| {
        // The scope is thread-local, so it must not outlive this poll.
        let _scope = spawns_core::enter(&TokioSpawner);
        connecting.as_mut().poll(context)
    })
    .await
}

struct TokioSpawner;

impl Spawn for TokioSpawner {
    fn spawn(&self, task: Task) {
        tokio::spawn(muted(Box::into_pin(task.future)));
    }
}
