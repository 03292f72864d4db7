//! A primary that freezes during an enqueue, and replies after a Redis replica has taken over.

use std::time::Duration;

use leasehold_core::{Coordinator, Error, LossReason, MutexGuard, OptionalExt};
use leasehold_fixtures::servers::RedisServer;
use leasehold_fixtures::{spawn_lock, until};
use leasehold_redis::RedisConfig;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::fixture::*;

/// Short enough for a renewal to time out during the freeze, which makes the session reconnect.
const TTL: Duration = Duration::from_secs(6);

/// Shorter than the default request timeout, so that the enqueue gets the old primary's reply.
const FREEZE: Duration = Duration::from_millis(4300);

/// A primary and its Redis replica behind a virtual address.
struct Servers {
    old: RedisServer,
    new: RedisServer,
    address: String,
    /// The server for new connections. Existing connections stay with their server.
    target: watch::Sender<String>,
}

impl Servers {
    async fn start() -> Self {
        let old = server_with(&["--repl-diskless-sync-delay", "0"]).await;
        let endpoint = old.endpoint();
        let (host, port) = endpoint.split_once(':').unwrap();
        let new = server_with(&["--replicaof", host, port]).await;

        let (target, current) = watch::channel(old.endpoint());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        tokio::spawn(async move {
            while let Ok((mut client, _)) = listener.accept().await {
                let server = TcpStream::connect(current.borrow().clone());
                tokio::spawn(
                    async move { tokio::io::copy_bidirectional(&mut client, &mut server.await?).await },
                );
            }
        });

        let servers = Self { old, new, address, target };
        servers.wait_for_replication().await;
        servers
    }

    /// Connects a coordinator that doesn't wait for the Redis replica.
    async fn connect(&self) -> Coordinator {
        coordinator_over(RedisConfig::new(&self.address).accept_data_loss(true), TTL).await
    }

    async fn wait_for_replication(&self) {
        let count = self.old.command(&["INCR", "replicated"]).await.text();
        until(async || self.new.command(&["GET", "replicated"]).await.text() == count).await;
    }

    /// Connects a coordinator that has a cached state of the mutex `a`, from an earlier hold.
    async fn former_holder(&self) -> Coordinator {
        let coordinator = self.connect().await;
        let guard = coordinator.mutex("a").lock().await.unwrap();
        // A short hold starts no watch.
        sleep(Duration::from_millis(300)).await;
        guard.release().await.unwrap();
        coordinator
    }

    /// Starts an acquisition of the mutex `a` that only the old primary applies.
    async fn lock_during_a_failover(
        &self,
        coordinator: &Coordinator,
    ) -> JoinHandle<Result<MutexGuard, Error>> {
        self.wait_for_replication().await;
        self.old.pause();
        let locking = spawn_lock(coordinator.mutex("a"));
        self.new.command(&["REPLICAOF", "NO", "ONE"]).await;
        self.target.send_replace(self.new.endpoint());
        sleep(FREEZE).await;
        self.old.resume();
        locking
    }
}

#[tokio::test]
async fn a_lock_granted_only_by_the_old_primary_is_reported_lost() {
    let servers = Servers::start().await;
    let rival = servers.connect().await;
    let coordinator = servers.former_holder().await;
    let session = session_of(&coordinator);
    let guard = soon(servers.lock_during_a_failover(&coordinator).await).await.unwrap().unwrap();
    // If the enqueue timed out, it was repeated on the new primary, and the hold is valid.
    if let Some(_next) = soon(rival.mutex("a").try_lock()).await.optional().unwrap() {
        assert_eq!(soon(guard.lost()).await, LossReason::EntryRemoved);
    }
    assert_eq!(session_of(&coordinator), session, "the session survives");
}

#[tokio::test]
async fn a_waiter_enqueued_on_the_old_primary_still_gets_the_lock() {
    let servers = Servers::start().await;
    let rival = servers.connect().await;
    let coordinator = servers.former_holder().await;
    let session = session_of(&coordinator);
    let guard = rival.mutex("a").lock().await.unwrap();
    let waiting = servers.lock_during_a_failover(&coordinator).await;
    // The waiter needs time to process the late reply.
    sleep(Duration::from_secs(1)).await;
    guard.release().await.unwrap();
    soon(waiting).await.unwrap().unwrap().release().await.unwrap();
    assert_eq!(session_of(&coordinator), session, "the session survives");
}
