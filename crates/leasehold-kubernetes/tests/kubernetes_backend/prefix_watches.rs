//! Watching the registers under a prefix.

use futures_util::future::join_all;
use leasehold::register::RegisterEvent;
use leasehold::{Coordinator, ErrorKind};
use leasehold_fixtures::until;
use serde_json::json;

use crate::fixture::*;

async fn fill(coordinator: &Coordinator, count: usize) {
    let write = async |number| coordinator.register(format!("a{number}")).write("value").await.unwrap();
    join_all((0..count).map(write)).await;
}

fn lists_registers(request: &str) -> bool {
    request.contains("leasehold%2Fparent")
}

fn reads_register(request: &str) -> bool {
    request.contains("/leasehold-registers-")
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn an_idle_watch_only_lists_the_registers() {
    let fixture = Fixture::new().await;
    fill(&fixture.coordinator().await, 40).await;
    let watcher = fixture.connect(fixture.via_gateway(), TTL).await;

    for watcher in [watcher.to_builder().read_only(true).connect().await.unwrap(), watcher] {
        fixture.gateway.take_requests();
        let mut stream = watcher.registers("a").watch().unwrap();
        assert_eq!(soon(stream.next()).await.unwrap().len(), 40);

        let requests = std::cell::RefCell::new(Vec::new());
        until(async || {
            let mut requests = requests.borrow_mut();
            requests.extend(fixture.gateway.take_requests());
            requests.iter().filter(|line| lists_registers(line)).count() >= 3
        })
        .await;

        let requests = requests.into_inner();
        assert!(!requests.iter().any(|line| reads_register(line)), "{requests:#?}");
    }
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn changes_arrive_before_the_next_check() {
    let fixture = Fixture::new().await;
    let writer = fixture.coordinator().await;
    let mut stream = fixture.coordinator().await.registers("a").watch().unwrap();
    assert!(soon(stream.next()).await.unwrap().is_empty());

    fill(&writer, 300).await;
    let guard = writer.mutex("a").lock().await.unwrap();
    writer.register("a-guarded").write_held(&guard, "value").await.unwrap();
    writer.register("a0").delete().await.unwrap();

    soon(async {
        while stream.current().contains_key("a0")
            || !stream.current().contains_key("a-guarded")
            || stream.current().len() < 300
        {
            stream.next().await.unwrap();
        }
    })
    .await;
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn an_edited_register_is_unreadable_rather_than_deleted() {
    let fixture = Fixture::new().await;
    let coordinator = fixture.coordinator().await;
    fill(&coordinator, 1).await;
    let mut stream = coordinator.registers("a").watch().unwrap();
    soon(stream.next()).await.unwrap();

    let lease = fixture.leases("registers").await.remove(0);
    fixture.edit(&lease, json!({"annotations": {"leasehold/checksum": "edited"}})).await;

    let events = soon(stream.next()).await.unwrap();
    let [RegisterEvent::Unreadable(name, error)] = &events[..] else { panic!("{events:?}") };
    assert_eq!((&**name, error.kind()), ("a0", ErrorKind::Corrupt));
    let listed = coordinator.registers("a").list().await.unwrap();
    assert_eq!(listed["a0"].as_ref().unwrap_err().kind(), ErrorKind::Corrupt);
}
