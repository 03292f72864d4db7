//! The bound and the cost of a session's reconciliation. The conformance suite has the faults of
//! real servers.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use leasehold::memory::{Fault, MemoryService, Operation};
use leasehold::{Coordinator, ErrorKind, LossReason};
use leasehold_core::backend::sync::Mutex;
use leasehold_core::backend::{KeyKind, KeyPath, RegisterWrite};
use leasehold_core::config::Namespace;
use leasehold_testkit::is_busy;
use tokio::time::{sleep, timeout};

use crate::fixture::*;

/// Connects a coordinator that never gets a notification.
async fn connect_without_notifications(service: &MemoryService) -> Coordinator {
    let backend = service.backend();
    backend.drop_notifications();
    builder_for(backend).connect().await.unwrap()
}

async fn within<T>(time_limit: Duration, what: &str, happens: impl Future<Output = T>) -> T {
    timeout(time_limit, happens).await.unwrap_or_else(|_| panic!("not within {time_limit:?}: {what}"))
}

/// Returns the requests in a TTL by operation, without renewals and waits.
async fn requests_in_a_ttl(service: &MemoryService) -> HashMap<Operation, u32> {
    let counts = Arc::new(Mutex::new(HashMap::new()));
    let counted = counts.clone();
    service.on_call(move |call| {
        if !matches!(call.operation, Operation::Renew | Operation::Wait) {
            *counted.lock().entry(call.operation).or_default() += 1;
        }
        Fault::None
    });
    sleep(TTL).await;
    counts.lock().clone()
}

#[tokio::test(start_paused = true)]
async fn all_holders_detect_removed_entries_within_a_ttl() {
    let service = MemoryService::with_tokio_time();
    let coordinator = connect_without_notifications(&service).await;
    let guards =
        join_all((0..200).map(async |n| coordinator.mutex(n.to_string()).lock().await.unwrap())).await;
    sleep(secs(1)).await;
    (100..200).for_each(|n| service.remove_queue(&path(&n.to_string())));
    let losses =
        within(TTL, "the holders are notified", join_all(guards[100..].iter().map(|guard| guard.lost())));
    assert_eq!(losses.await, [LossReason::EntryRemoved; 100]);
    assert!(guards[..100].iter().all(|guard| guard.is_held()));
}

#[tokio::test(start_paused = true)]
async fn a_waiter_behind_a_restored_entry_is_granted_within_a_ttl() {
    let service = MemoryService::with_tokio_time();
    let former = connect_without_notifications(&service).await;
    let waiter = connect_without_notifications(&service).await;
    let guard = former.mutex("one").lock().await.unwrap();
    let backup = service.backup();
    guard.release().await.unwrap();
    sleep(TTL * 100).await;
    // The former holder's first reconciliation request is lost too.
    inject_once(&service, Operation::OwnEntries, Fault::LoseRequest);
    service.restore(&backup);
    let next = within(TTL, "the orphan is removed", waiter.mutex("one").lock()).await;
    next.unwrap().release().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn reconnecting_triggers_immediate_reconciliation() {
    let (service, [coordinator]) = setup().await;
    let backup = service.backup();
    let guard = coordinator.mutex("one").lock().await.unwrap();
    sleep(millis(100)).await;
    service.restore(&backup);
    assert_eq!(within(TICK, "the holder is notified", guard.lost()).await, LossReason::EntryRemoved);
}

/// Each waiter watches only its predecessor, so a round per waiter would take too long.
#[tokio::test(start_paused = true)]
async fn a_chain_of_semaphore_waiters_is_granted_within_a_ttl() {
    let (service, [holder]) = setup().await;
    let all = holder.semaphore("one", 8).acquire_many(8).await.unwrap();
    let mut waiting = Vec::new();
    for _ in 0..8 {
        // Each session's rounds come just before those of its predecessor.
        let coordinator = connect_without_notifications(&service).await;
        waiting.push(coordinator.semaphore("one", 8));
        sleep(millis(10)).await;
    }
    let mut tasks = Vec::new();
    for semaphore in waiting.into_iter().rev() {
        tasks.push(tokio::spawn(async move { semaphore.acquire().await.unwrap() }));
        wait_until_idle().await;
    }
    sleep(secs(1)).await;
    all.release().await.unwrap();
    within(TTL, "all waiters are granted", join_all(tasks)).await;
}

#[tokio::test(start_paused = true)]
async fn release_requests_reach_all_holders_without_notifications() {
    let (service, [operator]) = setup().await;
    let coordinator = connect_without_notifications(&service).await;
    let guards = join_all((0..3).map(async |n| coordinator.mutex(n.to_string()).lock().await.unwrap())).await;
    sleep(secs(1)).await;
    for guard in &guards {
        operator.admin().ask_to_release(leasehold::admin::Recipe::Mutex, guard.name(), "ops").await.unwrap();
    }
    within(TTL, "the requests arrive", join_all(guards.iter().map(|guard| guard.asked_to_release()))).await;
}

/// The restore undoes the first write, and the second write gets the same version.
#[tokio::test(start_paused = true)]
async fn waiter_sees_a_lifted_barrier_despite_a_reused_version() {
    let (service, [other]) = setup().await;
    let barrier = connect_without_notifications(&service).await.barrier("one");
    other.barrier("one").set().await.unwrap();
    let backup = service.backup();
    let path = KeyPath::new(&Namespace::default(), KeyKind::Barrier, "one").unwrap();
    let session = raw_session(&service.backend(), TTL).await;
    let value = session.read(&path).await.unwrap().unwrap().value;
    let again = RegisterWrite { value, if_version: None, if_held: None };
    session.write(&path, again).await.unwrap();
    let seen = service.registers()[0].1.version;
    let waiting = tokio::spawn(async move { barrier.wait().await });
    sleep(millis(100)).await;
    service.restore(&backup);
    other.barrier("one").lift().await.unwrap();
    assert_eq!(service.registers()[0].1.version, seen);
    within(TTL, "the wait ends", waiting).await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn watcher_sees_a_new_value_despite_a_reused_version() {
    let (service, [candidate]) = setup().await;
    let observer = connect_without_notifications(&service).await;
    let leadership = candidate.election("one").value("first").campaign().await.unwrap();
    let backup = service.backup();

    leadership.set_value("forgotten").await.unwrap();
    let mut leaders = observer.election("one").watch().unwrap();
    assert_eq!(leaders.next().await.unwrap().unwrap().value(), "forgotten");

    // Hide the state between the restore and the next write.
    service.on_call({
        let session = session_of(&observer);
        move |call| {
            if call.session == session && call.operation == Operation::Entries {
                Fault::Delay(secs(1))
            } else {
                Fault::None
            }
        }
    });

    let path = KeyPath::new(&Namespace::default(), KeyKind::Election, "one").unwrap();
    let seen = service.entries(&path)[0].version;
    service.restore(&backup);
    sleep(millis(100)).await;
    leadership.set_value("second").await.unwrap();

    assert_eq!(service.entries(&path)[0].version, seen);
    assert_eq!(within(TTL, "the new value", leaders.next()).await.unwrap().unwrap().value(), "second");
}

/// The listing is made before the grant, and arrives long after it.
#[tokio::test(start_paused = true)]
async fn stale_listing_does_not_revoke_held_locks() {
    let (service, [coordinator]) = setup().await;
    service.on_call(|call| match call.operation {
        Operation::OwnEntries | Operation::Enqueue => Fault::DelayReply(REQUEST_TIMEOUT / 2),
        _ => Fault::None,
    });
    let mut guards = Vec::new();
    for name in 0..30 {
        guards.push(coordinator.mutex(name.to_string()).lock().await.unwrap());
    }
    sleep(TTL).await;
    for guard in guards {
        guard.release().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn holder_detects_removal_even_if_listing_is_denied() {
    let service = MemoryService::with_tokio_time();
    let coordinator = connect_without_notifications(&service).await;
    inject(&service, Operation::OwnEntries, Fault::Deny);
    let guards =
        join_all((0..50).map(async |n| coordinator.mutex(n.to_string()).lock().await.unwrap())).await;
    sleep(TTL).await;
    service.remove_queue(&path("49"));
    within(TTL, "the holder is notified", guards[49].lost()).await;
    assert!(guards[..49].iter().all(|guard| guard.is_held()));
}

/// Work may still be running under an abandoned hold, so its entry must last as long as the
/// session.
#[tokio::test(start_paused = true)]
async fn entry_abandoned_at_shutdown_is_not_removed_as_an_orphan() {
    let (service, [coordinator]) = setup().await;
    let _guard = coordinator.mutex("one").lock().await.unwrap();
    coordinator.shutdown(secs(1)).await.unwrap_err();
    sleep(TTL - TICK).await;
    assert_eq!(entries(&service), 1);
}

#[tokio::test(start_paused = true)]
async fn a_session_that_never_enqueued_or_waited_sends_only_renewals() {
    let (service, [coordinator]) = setup().await;
    coordinator.register("one").write("value").await.unwrap();
    service.restart();
    assert_eq!(requests_in_a_ttl(&service).await, HashMap::new());
}

#[tokio::test(start_paused = true)]
async fn request_count_does_not_grow_with_locks_or_local_waiters() {
    let (service, [coordinator, other]) = setup().await;
    let _guards =
        join_all((0..1_000).map(async |n| coordinator.mutex(n.to_string()).lock().await.unwrap())).await;
    sleep(secs(1)).await;
    let of_holds = HashMap::from([(Operation::OwnEntries, 3), (Operation::Entries, 3)]);
    assert_eq!(requests_in_a_ttl(&service).await, of_holds);
    for _ in 0..100 {
        let mutex = other.mutex("0");
        tokio::spawn(async move { mutex.lock().await });
    }
    sleep(secs(2)).await;
    // The last read is for the report of the long wait.
    let with_waiters = HashMap::from([(Operation::OwnEntries, 3 + 3), (Operation::Entries, 3 + 3 + 1)]);
    assert_eq!(requests_in_a_ttl(&service).await, with_waiters);
}

/// The listing shows an entry that the session didn't own yet when the round began.
#[tokio::test(start_paused = true)]
async fn an_entry_created_during_a_round_is_not_removed_as_an_orphan() {
    let (service, [coordinator, rival]) = setup().await;
    coordinator.mutex("earlier").lock().await.unwrap().release().await.unwrap();
    let listings = inject_once(&service, Operation::OwnEntries, Fault::Delay(secs(1)));
    while listings.load(SeqCst) == 0 {
        sleep(millis(100)).await;
    }

    let guard = coordinator.mutex("one").lock().await.unwrap();
    sleep(TTL).await;

    assert!(guard.is_held());
    assert!(is_busy(rival.mutex("one").try_lock().await));
}

/// Reading the values in rotation would take a third of the TTL for each member.
#[tokio::test(start_paused = true)]
async fn a_watcher_sees_every_restored_value_within_a_ttl() {
    let (service, [member, watcher]) = setup().await;
    let group = member.group("one");
    let memberships = join_all((0..20).map(async |_| group.join("old").await.unwrap())).await;
    let backup = service.backup();
    for membership in &memberships {
        membership.set_value("new").await.unwrap();
    }
    let mut stream = watcher.group("one").watch().unwrap();
    stream.next().await.unwrap();
    sleep(secs(1)).await;

    service.restore(&backup);

    let restored =
        async { while stream.next().await.unwrap().iter().any(|member| member.value() != "old") {} };
    within(TTL, "the watcher sees the old values", restored).await;
}

/// Writes a value that starts with `text` and is too large to be compared as a whole.
async fn write_large(coordinator: &Coordinator, text: &str) -> u64 {
    coordinator.register("one").write(format!("{text:50000}")).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn watcher_sees_a_large_value_without_notifications() {
    let (service, [writer]) = setup().await;
    let watcher = connect_without_notifications(&service).await;
    write_large(&writer, "old").await;
    let mut values = watcher.register("one").watch().unwrap();
    values.next().await.unwrap().unwrap();

    let (_, new) = tokio::join!(write_large(&writer, "new"), within(TTL, "the new value", values.next()));
    assert!(new.unwrap().unwrap().unwrap().value.starts_with(b"new"));
}

/// The raw values only differ at the end, so they have the same fingerprint. The stream isn't
/// polled during the restore.
#[tokio::test(start_paused = true)]
async fn watcher_sees_a_large_value_despite_a_reused_fingerprint() {
    let (service, [watcher]) = setup().await;
    let path = KeyPath::new(&Namespace::default(), KeyKind::Register, "one").unwrap();
    let session = raw_session(&service.backend(), TTL).await;
    let write = async |text: &str| {
        let value = format!("leasehold/1 -:0000000000000001\n{text:>50000}").into();
        session.write(&path, RegisterWrite { value, if_version: None, if_held: None }).await.unwrap()
    };

    let backup = service.backup();
    let forgotten = write("forgotten").await;
    let mut values = watcher.register("one").watch().unwrap();
    values.next().await.unwrap().unwrap();

    service.restore(&backup);
    assert_eq!(write("new").await, forgotten);
    sleep(TTL).await;

    let new = within(TTL, "the new value", values.next()).await;
    assert!(new.unwrap().unwrap().unwrap().value.ends_with(b"new"));
}

#[tokio::test(start_paused = true)]
async fn a_round_does_not_wake_the_watcher_of_an_unchanged_register() {
    let (service, [coordinator]) = setup().await;
    coordinator.register("small").write("value").await.unwrap();
    write_large(&coordinator, "value").await;
    for name in ["small", "one", "missing"] {
        let values = coordinator.register(name).watch().unwrap();
        tokio::spawn(values.for_each(async |_| ()));
    }
    sleep(secs(1)).await;

    assert_eq!(requests_in_a_ttl(&service).await, HashMap::from([(Operation::Read, 3 * 3)]));
}

#[tokio::test(start_paused = true)]
async fn a_waiter_fails_once_its_reads_are_denied() {
    let (service, [coordinator]) = setup().await;
    let barrier = coordinator.barrier("one");
    barrier.set().await.unwrap();
    let waiting = tokio::spawn(async move { barrier.wait().await });
    sleep(secs(1)).await;

    inject(&service, Operation::Read, Fault::Deny);
    let denied = within(TTL, "the wait ends", waiting).await.unwrap();
    assert_eq!(denied.unwrap_err().kind(), ErrorKind::PermissionDenied);
}

#[tokio::test(start_paused = true)]
async fn a_watcher_finds_each_missed_value_in_rotation() {
    const MEMBERS: u32 = 5;
    let (service, [member]) = setup().await;
    let watcher = connect_without_notifications(&service).await;
    let group = member.group("one");
    let memberships = join_all((0..MEMBERS).map(async |_| group.join("old").await.unwrap())).await;
    let mut stream = watcher.group("one").watch().unwrap();
    stream.next().await.unwrap();

    for membership in &memberships {
        membership.set_value("new").await.unwrap();
    }

    let all_new =
        async { while stream.next().await.unwrap().iter().any(|member| member.value() != "new") {} };
    within(TTL / 3 * MEMBERS + secs(1), "the watcher sees the new values", all_new).await;
}
