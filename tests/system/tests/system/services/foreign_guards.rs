//! Guarded writes under locks in the layouts of other clients.

use std::time::Duration;

use leasehold_core::backend::{
    AttemptIds, ForeignQueueLayout, HeldEntry, KeyKind, KeyPath, Mode, NewEntry, RegisterWriteOutcome,
    Scheme, ServiceUrl,
};
use leasehold_core::config::Namespace;
use leasehold_fixtures::contract::*;
use leasehold_fixtures::servers::{EtcdServer, ServerOptions, ZooKeeperServer};

const LONG: Duration = Duration::from_secs(60);

/// The second session stands for the holder's next session, which repeats an unanswered write.
async fn only_the_granted_entry_guards_a_write(scheme: impl Scheme, url: String) {
    let backend = scheme.backend(&mut ServiceUrl::parse(&url).unwrap()).unwrap();
    let open = async || backend.open_session(session_options(LONG, LONG)).await.unwrap();
    let owner = open().await;
    let next = open().await;
    let ids = AttemptIds::new().unwrap();

    let assert_held = async |held: &HeldEntry, expected: bool| {
        for session in [&owner, &next] {
            let outcome = session.write(&register("r"), guarded_write(held)).await.unwrap();
            assert_eq!(outcome != RegisterWriteOutcome::NotHeld, expected, "{held:?}: {outcome:?}");
        }
    };

    for (number, &(client, kind)) in backend.capabilities().client_layouts.iter().enumerate() {
        let layout = ForeignQueueLayout::new(client, kind);
        let queue = KeyPath::verbatim(&Namespace::default(), layout, &format!("/app/{number}")).unwrap();
        let mode = match kind {
            KeyKind::Semaphore => Mode::Permits { count: 1, limit: 1, marked: false },
            _ => Mode::Exclusive,
        };

        let attempt = ids.next();
        let place = async || {
            owner.queue(&queue).enqueue(NewEntry { mode, ..entry(attempt) }).await.unwrap();
            held_entry(&*owner, &queue, attempt).await
        };

        let removed = place().await;
        assert_held(&removed, true).await;
        assert_held(&HeldEntry { mode: Mode::Shared, ..removed.clone() }, false).await;

        withdraw(&*next.queue(&queue), attempt).await;
        let recreated = place().await;
        assert_held(&removed, false).await;
        assert_held(&recreated, true).await;
    }
}

#[tokio::test]
async fn third_party_lock_layouts_support_guarded_writes_on_etcd() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    let url = format!("etcd://{}", server.endpoint());
    only_the_granted_entry_guards_a_write(leasehold_etcd::EtcdScheme, url).await;
}

#[tokio::test]
async fn third_party_lock_layouts_support_guarded_writes_on_zookeeper() {
    let server = ZooKeeperServer::start(ServerOptions::default()).await;
    let url = format!("zookeeper://{}", server.endpoint());
    only_the_granted_entry_guards_a_write(leasehold_zookeeper::ZooKeeperScheme, url).await;
}
