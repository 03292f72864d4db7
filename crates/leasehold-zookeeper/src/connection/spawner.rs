//! The runtime of the client crate's task.
//!
//! zookeeper-client finds Tokio through a symbol that the linker of `x86_64-pc-windows-gnu` drops,
//! and then panics with "no spawner". So each connect names the runtime itself. The client's other
//! tasks belong to its own lock, which leasehold does not use.

use std::future::poll_fn;
use std::pin::pin;

use spawns_core::{Spawn, Task};
use zookeeper_client::{Client, Connector, Error};

/// Connects like [`Connector::connect`], with the session's task on the current Tokio runtime.
pub(crate) async fn connect_on_tokio(connector: Connector, connect_string: &str) -> Result<Client, Error> {
    let mut connecting = pin!(connector.connect(connect_string));

    poll_fn(|context| {
        // The scope belongs to the thread, so it must end with the poll.
        let _scope = spawns_core::enter(&TokioSpawner);
        connecting.as_mut().poll(context)
    })
    .await
}

struct TokioSpawner;

impl Spawn for TokioSpawner {
    fn spawn(&self, task: Task) {
        tokio::spawn(Box::into_pin(task.future));
    }
}
