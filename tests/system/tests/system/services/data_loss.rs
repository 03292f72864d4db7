//! Requests for entries that the service has lost, on every service.

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use leasehold_core::backend::{
    AttemptIds, BackendError, BackendErrorKind, EnqueueStatus, HeldEntry, LockBackend, Mode, Queue,
    RegisterWriteOutcome, Scheme, ServiceUrl, Session, UpdateEntry, WithdrawOutcome,
};
use leasehold_core::{Coordinator, MutexGuard};
use leasehold_fixtures::backup::{back_up, restore};
use leasehold_fixtures::contract::*;
use leasehold_fixtures::servers::{
    EtcdServer, PostgresServer, RedisServer, Server, ServerOptions, Service, ZooKeeperServer,
};
use leasehold_memory::MemoryService;
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::soon;

const LONG: Duration = Duration::from_secs(60);

/// An entry and its session.
struct Holder {
    session: Arc<dyn Session>,
    queue: Arc<dyn Queue>,
    held: HeldEntry,
}

impl Holder {
    async fn enter(session: Arc<dyn Session>, name: &str) -> Self {
        let queue = session.queue(&lock(name));
        let attempt = enqueue(&*queue, &AttemptIds::new().unwrap()).await;
        Self { held: held_entry(&*session, &lock(name), attempt).await, session, queue }
    }

    /// Repeats a request until the service answers or the session is lost.
    async fn ask<T>(
        &self,
        request: impl AsyncFn() -> Result<T, BackendError>,
    ) -> Result<T, BackendErrorKind> {
        soon(async {
            loop {
                match request().await {
                    Err(error) if error.is_transient() && self.session.liveness().is_alive() => {
                        tokio::time::sleep(Duration::from_millis(10)).await;
                    }
                    outcome => return outcome.map_err(|error| error.kind()),
                }
            }
        })
        .await
    }

    async fn withdraw(&self, status: EnqueueStatus) -> Result<WithdrawOutcome, BackendErrorKind> {
        self.ask(async || self.queue.withdraw(self.held.attempt, status).await).await
    }

    async fn assert_cannot_update(&self) {
        let attempt = self.held.attempt;
        let mode = Mode::Exclusive;
        let change = UpdateEntry { attempt, mode, value: "stale".into(), if_version: None };
        let updated = self.ask(async || self.queue.update_entry(change.clone()).await).await;
        assert!(updated.is_err(), "{updated:?}");
    }

    async fn assert_cannot_write(&self) {
        let wrote =
            self.ask(async || self.session.write(&register("r"), guarded_write(&self.held)).await).await;
        assert_matches!(wrote, Ok(RegisterWriteOutcome::NotHeld) | Err(_));
    }

    async fn assert_cannot_read(&self) {
        let found = self.ask(async || self.queue.entry(self.held.attempt).await).await;
        assert_matches!(found, Ok(None) | Err(_));
    }
}

async fn open(backend: &Arc<dyn LockBackend>) -> Arc<dyn Session> {
    backend.open_session(session_options(LONG, LONG / 6)).await.unwrap()
}

/// Takes the same steps on each empty service so that it hands out the same numbers again. Each
/// kind of request gets its own session, because the first refusal can terminate a session.
async fn populate(backend: &Arc<dyn LockBackend>) -> (Coordinator, MutexGuard, [Holder; 5]) {
    let coordinator =
        Coordinator::builder(backend.clone()).ttl(LONG).connect_timeout(LONG).connect().await.unwrap();
    let guard = coordinator.mutex("job").lock().await.unwrap();
    let enter = async |name| Holder::enter(open(backend).await, name).await;
    (
        coordinator,
        guard,
        [enter("a").await, enter("b").await, enter("c").await, enter("d").await, enter("e").await],
    )
}

/// The stale sessions reach the service again only after `heal`.
async fn stale_requests_change_nothing(
    [stale, next]: [Arc<dyn LockBackend>; 2],
    cut_and_lose_data: impl AsyncFnOnce(),
    heal: impl FnOnce(),
) {
    let (_stale_coordinator, stale_guard, stale) = populate(&stale).await;
    cut_and_lose_data().await;
    let (_next_coordinator, next_guard, next) = populate(&next).await;
    heal();

    tokio::join!(
        async { assert!(stale_guard.release().await.is_err(), "the stale release is reported as done") },
        // The engine treats `NotFound` after an unanswered request as success.
        async { stale[0].withdraw(EnqueueStatus::Confirmed).await.expect_err("the session has ended") },
        async { stale[1].withdraw(EnqueueStatus::Unknown).await.expect_err("the session has ended") },
        stale[2].assert_cannot_update(),
        stale[3].assert_cannot_write(),
        stale[4].assert_cannot_read(),
    );
    for Holder { session, .. } in &stale {
        session.close().await;
    }

    for Holder { session, queue, held } in &next {
        let entries = queue.entries().await.unwrap();
        let found: Vec<_> = entries.iter().map(|entry| (entry.attempt, entry.version)).collect();
        assert_eq!(found, [(held.attempt, held.order)], "{}", held.queue);
        assert_eq!(session.read(&register("r")).await.unwrap(), None);
    }
    next_guard.release().await.expect("the next hold was not affected");
}

async fn on_server<S: Service>(server: &Server<S>, scheme: impl Scheme, url: impl Fn(String) -> String) {
    back_up(server).await;
    let link = Proxy::start(&server.endpoint()).await;
    let backend = |endpoint| scheme.backend(&mut ServiceUrl::parse(&url(endpoint)).unwrap()).unwrap();
    let lose_data = async || {
        link.cut();
        restore(server).await;
    };
    stale_requests_change_nothing([link.endpoint(), server.endpoint()].map(backend), lose_data, || {
        link.heal()
    })
    .await;
}

#[tokio::test]
async fn requests_for_lost_entries_have_no_effect_on_etcd() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    on_server(&server, leasehold_etcd::EtcdScheme, |endpoint| format!("etcd://{endpoint}")).await;
}

#[tokio::test]
async fn requests_for_lost_entries_have_no_effect_on_zookeeper() {
    let server = ZooKeeperServer::start(ServerOptions::default()).await;
    on_server(&server, leasehold_zookeeper::ZooKeeperScheme, |endpoint| format!("zookeeper://{endpoint}"))
        .await;
}

#[tokio::test]
async fn requests_for_lost_entries_have_no_effect_on_redis() {
    let server = RedisServer::start(ServerOptions::default()).await;
    on_server(&server, leasehold_redis::RedisScheme, |endpoint| format!("redis://{endpoint}")).await;
}

#[tokio::test]
async fn requests_for_lost_entries_have_no_effect_on_postgres() {
    let server = PostgresServer::start(ServerOptions::default()).await;
    let url = |endpoint: String| server.url("leasehold").replace(&server.endpoint(), &endpoint);
    on_server(&server, leasehold_postgres::PostgresScheme, url).await;
}

#[tokio::test]
async fn requests_for_lost_entries_have_no_effect_on_the_memory_backend() {
    let service = MemoryService::new();
    let link = service.backend();
    let lose_data = async || {
        link.cut();
        service.restart_without_data();
    };
    let backends: [Arc<dyn LockBackend>; 2] = [Arc::new(link.clone()), Arc::new(service.backend())];
    stale_requests_change_nothing(backends, lose_data, || link.heal()).await;
}

/// Only etcd gives a key of a released attempt to a later attempt.
#[tokio::test]
async fn restored_entry_with_a_reused_key_is_not_adopted_on_etcd() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    let mut url = ServiceUrl::parse(&format!("etcd://{}", server.endpoint())).unwrap();
    let session = open(&leasehold_etcd::EtcdScheme.backend(&mut url).unwrap()).await;
    let enter =
        async || [Holder::enter(session.clone(), "a").await, Holder::enter(session.clone(), "b").await];

    let released = enter().await;
    back_up(&server).await;
    for holder in &released {
        holder.withdraw(EnqueueStatus::Confirmed).await.unwrap();
    }

    let lost = enter().await;
    restore(&server).await;

    for (holder, status) in lost.iter().zip([EnqueueStatus::Confirmed, EnqueueStatus::Unknown]) {
        holder.assert_cannot_read().await;
        holder.assert_cannot_update().await;
        holder.assert_cannot_write().await;
        assert_eq!(holder.withdraw(status).await, Ok(WithdrawOutcome::NotFound));
    }
}
