//! Watches across a reconnection to a server that offers SASL without enforcing it.
//!
//! Servers from 3.8.7 and 3.9.6 withhold the events that such a session missed. A proxy does the
//! same here, so that the tests don't depend on the server's version. The sessions have no engine,
//! whose reconciliation would eventually hide a lost watch.

use std::sync::Arc;

use leasehold_core::backend::{AttemptIds, KeyKind, KeyPath, LockBackend, Mode, Session, UpdateEntry};
use leasehold_core::config::Namespace;
use leasehold_fixtures::contract::spawn_watch;
use leasehold_fixtures::servers::ZooKeeperServer;
use leasehold_fixtures::services::ZooKeeperFraming;
use leasehold_fixtures::until;
use leasehold_testkit::proxy::Proxy;
use leasehold_zookeeper::ZooKeeperBackend;
use zookeeper_client::{Client, SaslOptions};

use crate::fixture::*;
use crate::sasl_fixture::{PASSWORD, USER, open_session, sasl_options};

/// Changes two watched nodes while the session from `open` is disconnected. One waiter must wake up
/// after the reconnection, and the other must still notice the next change.
async fn assert_watches_survive(open: impl AsyncFn(&str, &Namespace) -> Arc<dyn Session>) {
    let (options, _jaas) = sasl_options();
    let server = ZooKeeperServer::start(options).await;
    let filter = Proxy::start_with_framing::<ZooKeeperFraming>(&server.endpoint()).await;
    let link = Proxy::start(&filter.endpoint()).await;
    let ns = namespace();
    let session = open(&link.endpoint(), &ns).await;
    let other = open_session(&server.endpoint(), &ns).await;

    let queue = other.queue(&lock(&ns, "a"));
    let holder = enqueue(&*queue, &AttemptIds::new().unwrap()).await;
    let holder_left = spawn_watch(session.queue(&lock(&ns, "a")), holder);
    let register = KeyPath::new(&ns, KeyKind::Register, "r").unwrap();
    let seen = written(other.write(&register, write("old")).await);
    let register_changed = tokio::spawn({
        let session = session.clone();
        let register = register.clone();
        async move { session.register_changed(&register, seen).await }
    });
    // Replies arrive in order, so the client knows about its watches once this request returns.
    until(async || watches(&server).await == 2).await;
    soon(retry_transient(|| session.own_entries())).await;

    filter.drop_notifications();
    link.cut();
    written(other.write(&register, write("new")).await);
    let change =
        UpdateEntry { attempt: holder, mode: Mode::Exclusive, value: "new".into(), if_version: None };
    queue.update_entry(change).await.unwrap();
    link.heal();

    soon(register_changed).await.unwrap().unwrap();
    assert!(!holder_left.is_finished());

    filter.heal();
    withdraw(&*queue, holder).await;
    soon(holder_left).await.unwrap().unwrap();
}

#[tokio::test]
async fn watches_survive_withheld_events() {
    assert_watches_survive(open_session).await;
}

#[tokio::test]
async fn the_watches_of_a_provided_client_survive_withheld_events() {
    let open = async |endpoint: &str, ns: &Namespace| {
        let connector = Client::connector().with_sasl(SaslOptions::digest_md5(USER, PASSWORD));
        let client = connector.with_session_timeout(TTL).connect(endpoint).await.unwrap();
        ZooKeeperBackend::from_client(client).tick(TICK).open_session(options(ns)).await.unwrap()
    };
    assert_watches_survive(open).await;
}
