//! Watching the registers under a prefix.

use std::assert_matches;

use futures::future::try_join_all;
use leasehold::register::{RegisterEvent, RegisterMapStream};
use leasehold::{Coordinator, ErrorKind};
use leasehold_core::backend::{KeyKind, KeyPath, RegisterReport};
use leasehold_core::config::Namespace;
use leasehold_fixtures::reports::changes_under;
use tokio::sync::mpsc;
use zookeeper_client::{Acl, Acls, AuthId, Permission};

use crate::fixture::*;
use crate::register_costs::fill;
use crate::request_log::{Request, RequestLog};
use crate::round_trips::server_without_persistent_watches;

fn register(ns: &Namespace, name: &str) -> KeyPath {
    KeyPath::new(ns, KeyKind::Register, name).unwrap()
}

async fn watch(coordinator: &Coordinator, count: usize) -> RegisterMapStream {
    let mut stream = coordinator.registers("a").watch().unwrap();
    assert_eq!(soon(stream.next()).await.unwrap().len(), count);
    stream
}

#[tokio::test]
async fn many_registers_are_read_in_batches_even_by_a_read_only_client() {
    let server = server().await;
    let ns = namespace();
    let writer = coordinator([server.endpoint()], &ns).await;
    let registers: Vec<_> = (0..1_600).map(|number| register(&ns, &format!("a{number}"))).collect();
    fill(server, &registers).await;

    for is_read_only in [false, true] {
        let log = RequestLog::start(server.endpoint()).await;
        let builder = coordinator([log.endpoint.clone()], &ns).await.to_builder().read_only(is_read_only);
        let watcher = builder.connect().await.unwrap();
        let mut stream = watch(&watcher, 1_600).await;

        writer.register("a7").write("new").await.unwrap();

        let events = soon(stream.next()).await.unwrap();
        assert_matches!(&events[..], [RegisterEvent::Put(name, _)] if name == "a7");
        let requests = log.take();
        assert!(requests.contains(&Request::AddWatch));
        // A stalled machine can make the client reconnect and start over.
        assert!(requests.len() < 800, "{} requests", requests.len());
    }
}

#[tokio::test]
async fn the_streams_of_a_session_share_their_listings() {
    const STREAMS: usize = 50;
    let server = server().await;
    let ns = namespace();
    let log = RequestLog::start(server.endpoint()).await;
    let session = open(&log.endpoint, &ns).await;
    let prefixes: Vec<_> = (0..STREAMS).map(|number| format!("{number}-")).collect();
    for prefix in &prefixes {
        session.write(&register(&ns, &format!("{prefix}a")), write("value")).await.unwrap();
    }
    log.take();

    // In a single task, the calls start together even on a busy machine.
    let (sender, mut reports) = mpsc::unbounded_channel();
    let follow = async |prefix: &String| {
        let mut report = |report| _ = sender.send(report);
        session.follow_registers(changes_under(prefix), &mut report).await
    };
    let mut first_reports = Vec::new();
    let started = async {
        while first_reports.len() < STREAMS {
            reports.recv_many(&mut first_reports, STREAMS).await;
        }
    };
    tokio::select! {
        ended = try_join_all(prefixes.iter().map(follow)) => panic!("{ended:?}"),
        () = soon(started) => {}
    }

    for report in first_reports {
        assert_matches!(report, RegisterReport::All(registers) if registers.len() == 1);
    }
    let listings = log.take().into_iter().filter(|request| *request == Request::GetChildren).count();
    assert!(listings < STREAMS / 5, "{listings} listings");
}

#[tokio::test]
async fn a_denied_register_is_unreadable_until_its_acl_changes() {
    let server = server().await;
    let ns = namespace();
    let builder = coordinator([server.endpoint()], &ns).await.to_builder().ttl(SHORT_TTL * 2);
    let coordinator = builder.connect().await.unwrap();
    coordinator.register("a1").write("public").await.unwrap();
    coordinator.register("a2").write("secret").await.unwrap();
    let operator = raw_client(&server.endpoint()).await;
    let node = node_of(&register(&ns, "a2"));
    operator.set_acl(&node, &[Acl::new(Permission::ADMIN, AuthId::anyone())], None).await.unwrap();

    let mut stream = watch(&coordinator, 2).await;
    assert!(stream.current()["a1"].is_ok());
    assert_eq!(stream.current()["a2"].as_ref().unwrap_err().kind(), ErrorKind::PermissionDenied);

    operator.set_acl(&node, &Acls::anyone_all(), None).await.unwrap();
    let events = soon(stream.next()).await.unwrap();
    assert_matches!(&events[..], [RegisterEvent::Put(_, seen)] if seen.value == "secret");
}

#[tokio::test]
async fn a_prefix_is_polled_without_persistent_watches() {
    let server = server_without_persistent_watches().await;
    let coordinator = coordinator([server.endpoint()], &namespace()).await;
    let mut stream = watch(&coordinator, 0).await;

    for value in ["created", "written"] {
        coordinator.register("a").write(value).await.unwrap();

        let events = soon(stream.next()).await.unwrap();
        assert_matches!(&events[..], [RegisterEvent::Put(_, seen)] if seen.value == value);
    }
}
