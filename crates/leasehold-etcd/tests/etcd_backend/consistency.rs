//! Reads are linearizable, and a register write is applied at most once.

use std::time::Duration;

use futures::future::join_all;
use futures::{FutureExt, TryFutureExt};
use leasehold_core::backend::{
    AttemptIds, BackendErrorKind, Contenders, Fingerprint, KeyKind, Mode, NewEntry, QueueScope, UpdateEntry,
};
use leasehold_etcd::{EtcdBackend, EtcdConfig};
use leasehold_fixtures::servers::{EtcdCluster, EtcdServer, ServerOptions};
use leasehold_fixtures::until;
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::soon;
use tokio::time::timeout;

use crate::fixture::*;

/// Such a member can't tell whether the others have moved on, so any answer could be stale.
#[tokio::test]
async fn a_member_without_a_quorum_serves_no_reads() {
    let cluster = EtcdCluster::start(ServerOptions::default()).await;
    let session = open_with_long_timeouts(backend(&cluster.node(0).endpoint())).await;
    let register = register("r");
    let queue = session.queue(&lock("a"));
    let attempt = AttemptIds::new().unwrap().next();
    soon(retry_transient(|| try_enqueue(&*queue, attempt))).await;

    tokio::join!(cluster.node(1).kill(), cluster.node(2).kill());

    // Send all the reads at once, while the member still believes that it has a leader.
    let ignore = &mut |_: &Contenders| {};
    let missing = Fingerprint::of_version(0);
    let reads = [
        ("read", session.read(&register).map_ok(drop).boxed()),
        ("read_unconfirmed", session.read_unconfirmed(&register).map_ok(drop).boxed()),
        ("register_changed", session.register_changed(&register, 1)),
        ("register_matches", session.register_matches(&register, &missing).map_ok(drop).boxed()),
        ("registers", session.registers(KeyKind::Register, "", "", 1).map_ok(drop).boxed()),
        ("queues", session.queues(KeyKind::Mutex, "").map_ok(drop).boxed()),
        ("entry", queue.entry(attempt).map_ok(drop).boxed()),
        ("entries", queue.entries().map_ok(drop).boxed()),
        ("view", queue.view(QueueScope::Whole, ignore)),
    ];
    join_all(reads.map(async |(method, read)| {
        let reply = timeout(Duration::from_secs(2), read).await;
        assert!(!matches!(reply, Ok(Ok(()))), "`{method}` succeeded without a quorum");
    }))
    .await;
}

#[tokio::test]
async fn all_pages_of_a_listing_come_from_one_snapshot() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    let session = open_with_long_timeouts(backend(&server.endpoint())).await;
    let queue = session.queue(&lock("a"));
    let ids = AttemptIds::new().unwrap();
    let entries = [Mode::Exclusive, Mode::Shared].map(|mode| (ids.next(), mode));
    for (attempt, mode) in entries {
        queue.enqueue(NewEntry { mode, value: "".into(), ..entry(attempt) }).await.unwrap();
    }

    // These keys sort between the two entries, which pushes the second one onto another page.
    let padding = (0..2_000).map(|number| format!("{}/m{number}", lock("a")).into_bytes());
    put_all(&server, padding, b"").await;

    // We always update the first entry first, so the second is never ahead in a snapshot.
    let updating = async {
        for round in 0..=u32::MAX {
            for (attempt, mode) in entries {
                let value = format!("{round:010}").into();
                let change = UpdateEntry { attempt, mode, value, if_version: None };
                retry_transient(|| queue.update_entry(change.clone())).await;
            }
        }
    };
    let listing = async {
        for _ in 0..30 {
            let listed = retry_transient(|| queue.entries()).await;
            let [first, second] = &listed[..] else { panic!("an entry is missing from {listed:?}") };
            assert!(first.value >= second.value, "the second page is newer than the first: {listed:?}");
        }
    };

    tokio::select! {
        () = updating => unreachable!(),
        () = soon(listing) => {}
    }
}

/// The conformance cases only use one endpoint, so they have nowhere to fail over to.
#[tokio::test]
async fn a_write_whose_reply_is_lost_is_not_resent_to_another_endpoint() {
    for fails_over_first in [false, true] {
        let (server, first) = server_behind_proxy().await;
        let proxies = [first, Proxy::start(&server.endpoint()).await];
        let config = EtcdConfig::new(proxies.iter().map(Proxy::endpoint));
        let session = open_with_long_timeouts(EtcdBackend::new(config).unwrap()).await;
        let register = register("r");
        let times_written = async || {
            let stored = admin(&server).await.get(register.as_str(), None).await.unwrap();
            stored.kvs().first().map_or(0, |stored| stored.version())
        };

        let interfering = async {
            until(async || times_written().await > 0).await;
            if fails_over_first {
                soon(retry_transient(|| session.read(&register))).await;
            }
            for proxy in &proxies {
                proxy.heal();
            }
        };

        proxies.iter().for_each(Proxy::drop_replies);
        let (reply, ()) = tokio::join!(session.write(&register, write("once")), interfering);

        assert_eq!(times_written().await, 1, "the write returned {reply:?}");

        // On a busy machine, the write may have used a new connection and got its reply.
        assert!(reply.is_ok() || kind(reply) == BackendErrorKind::Indeterminate);
    }
}
