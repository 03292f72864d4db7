//! Cases for explaining why a contender is waiting.

use leasehold_core::Coordinator;
use leasehold_core::admin::{Recipe, WaitLink};
use leasehold_core::config::HolderInfo;

use crate::fixture::{Fixture, soon};
use crate::recipes::helpers::spawn_lock;

/// Connects a coordinator that identifies itself as process `pid`.
async fn process(fixture: &Fixture, pid: u32) -> Coordinator {
    fixture.connect(fixture.builder().holder(HolderInfo::new(HolderInfo::this_process().host, pid))).await
}

/// Returns each link as the name of the lock and the process id of the holder.
fn summary(links: &[WaitLink]) -> Vec<String> {
    let pid = |link: &WaitLink| link.holder.details.as_ref().expect("details").holder.pid;
    links.iter().map(|link| format!("{}:{}", link.name, pid(link))).collect()
}

pub(super) async fn blocking_chains_and_deadlocks_are_reported(fixture: Fixture) {
    let observer = fixture.observer().await;
    let admin = fixture.coordinator().await.admin();
    let why = async |name| soon("the wait is explained", admin.why(Recipe::Mutex, name)).await.expect("read");
    assert!(why("a").await.links.is_empty());
    let one = process(&fixture, 1).await;
    let two = process(&fixture, 2).await;
    let three = process(&fixture, 3).await;
    let mut guards = Vec::new();
    for (coordinator, name) in [(&one, "a"), (&two, "b"), (&three, "c")] {
        guards.push(coordinator.mutex(name).lock().await.expect("locked"));
    }
    let waits = [spawn_lock(one.mutex("b")), spawn_lock(two.mutex("c"))];
    observer.wait_for_len("b", 2).await;
    observer.wait_for_len("c", 2).await;
    let chain = why("a").await;
    assert_eq!(summary(&chain.links), ["a:1", "b:2", "c:3"]);
    assert!(chain.deadlock.is_empty() && chain.links.iter().map(|link| link.depth).eq(0..3), "{chain:?}");

    for (name, cycle) in [("b", &["b:2", "c:3"][..]), ("a", &["a:1", "b:2", "c:3"])] {
        let length = if name == "a" { 2 } else { 3 };
        let closing = spawn_lock(three.mutex(name));
        observer.wait_for_len(name, length).await;
        let chain = why("a").await;
        assert_eq!(summary(&chain.deadlock), cycle);
        assert!(chain.links[3].is_repeated && chain.links[3].name == name, "{chain:?}");
        closing.abort();
        observer.wait_for_len(name, length - 1).await;
    }
    assert!(guards.iter().all(|guard| guard.is_held()) && !waits.iter().any(|wait| wait.is_finished()));
    waits.iter().for_each(|wait| wait.abort());
}
