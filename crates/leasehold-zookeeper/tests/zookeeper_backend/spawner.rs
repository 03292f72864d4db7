//! The runtime of the client crate's tasks.

use std::sync::atomic::{AtomicUsize, Ordering};

use leasehold::Coordinator;
use leasehold_zookeeper::{ZooKeeperBackend, ZooKeeperConfig};
use spawns_core::{Spawn, Task};
use tokio::runtime::Handle;

use crate::fixture::*;

/// A spawner that counts the tasks for which the client crate auto-detected the runtime.
#[derive(Default)]
struct CountingSpawner {
    tasks: AtomicUsize,
}

impl Spawn for CountingSpawner {
    fn spawn(&self, task: Task) {
        self.tasks.fetch_add(1, Ordering::SeqCst);
        tokio::spawn(Box::into_pin(task.future));
    }
}

/// Auto-detection panics on `x86_64-pc-windows-gnu`.
#[tokio::test]
async fn the_client_does_not_rely_on_runtime_auto_detection() {
    let endpoint = server().await.endpoint();
    let backend = ZooKeeperBackend::new(ZooKeeperConfig::new([endpoint.clone()])).unwrap();
    let builder = Coordinator::builder(backend).namespace(namespace()).runtime(Handle::current());
    let spawner = CountingSpawner::default();
    let _scope = spawns_core::enter(&spawner);

    let coordinator = builder.connect_timeout(TTL).connect().await.unwrap();
    coordinator.mutex("a").lock().await.unwrap().release().await.unwrap();
    coordinator.shutdown(TTL).await.unwrap();
    assert_eq!(spawner.tasks.load(Ordering::SeqCst), 0);

    let connector = zookeeper_client::Client::connector().with_session_timeout(TTL);
    let _bare_client = connector.connect(&endpoint).await.unwrap();
    assert_eq!(spawner.tasks.load(Ordering::SeqCst), 1, "a plain client uses auto-detection");
}
