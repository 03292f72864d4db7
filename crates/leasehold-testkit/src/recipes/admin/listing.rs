//! Cases for listing and watching locks.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use leasehold_core::admin::{ContenderInfo, ContenderState, Recipe, Released};
use leasehold_core::backend::{KeyKind, Mode, NewEntry};
use leasehold_core::config::HolderInfo;
use leasehold_core::{ErrorKind, LossReason};

use crate::fixture::{
    Fixture, TEST_TIMEOUT, assert_fails, assert_fails_for, granted, new_attempt, next_matching,
    release_when_granted, soon,
};
use crate::recipes::helpers::{spawn_lock, spawn_read, spawn_write};

pub(super) async fn contenders_are_listed_with_their_details(fixture: Fixture) {
    let observer = fixture.observer().await;
    let named = async |purpose: &str| {
        let holder = HolderInfo::this_process().with_purpose(purpose);
        fixture.connect(fixture.builder().holder(holder)).await
    };
    let holder = named("first & = %").await;
    let waiter = named("").await;
    let admin = fixture.coordinator().await;

    let begin = SystemTime::now() - Duration::from_secs(1);
    let guard = holder.mutex("one").lock().await.expect("locked");
    let waiting = spawn_lock(waiter.mutex("one"));
    observer.wait_for_len("one", 2).await;

    let listed = admin.admin().contenders(Recipe::Mutex, "one").await.expect("listed");
    let [first, second] = &listed[..] else { panic!("two: {listed:?}") };
    assert_eq!((first.state, second.state), (ContenderState::Holding, ContenderState::Waiting));
    assert_eq!((first.mode, second.mode), (Mode::Exclusive, Mode::Exclusive));
    assert_eq!(first.fencing_token, guard.fencing_token());
    assert!(second.fencing_token > first.fencing_token && second.entry != first.entry);

    for (contender, purpose) in [(first, "first & = %"), (second, "")] {
        let details = contender.details.as_ref().expect("created by leasehold");
        assert_eq!(details.holder, HolderInfo::this_process().with_purpose(purpose));
        assert!(details.since >= begin && details.since <= SystemTime::now(), "{details:?}");
        assert!(details.age < TEST_TIMEOUT, "{details:?}");
        assert_eq!((&details.asked_to_release, &details.released_by_force), (&None, &None));
        assert!(details.value.is_empty());
    }

    assert_eq!(
        holder.admin().contenders(Recipe::Mutex, "one").await.expect("listed").len(),
        2,
        "the holder sees the same list"
    );

    guard.release().await.expect("released");
    let next = granted("the next waiter acquires", waiting).await;
    let listed = admin.admin().contenders(Recipe::Mutex, "one").await.expect("listed");
    assert_eq!((listed.len(), listed[0].entry, listed[0].state), (1, second.entry, ContenderState::Holding));
    assert_eq!(listed[0].fencing_token, next.fencing_token(), "the grant does not change the token");

    next.release().await.expect("released");
    assert_eq!(admin.admin().contenders(Recipe::Mutex, "one").await.expect("listed"), []);
    fixture.wait_until_empty().await;
}

pub(super) async fn admin_treats_all_granted_readers_as_holders(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let observer = fixture.observer().await;
    let lock = coordinator.rw_lock("one");
    let readers = [lock.read().await.expect("locked"), lock.read().await.expect("locked")];
    let writing = spawn_write(lock.clone());
    observer.wait_for_len_of(KeyKind::RwLock, "one", 3).await;
    let reading = spawn_read(lock.clone());
    observer.wait_for_len_of(KeyKind::RwLock, "one", 4).await;

    let admin = coordinator.admin();
    let listed = admin.contenders(Recipe::RwLock, "one").await.expect("listed");
    let states: Vec<_> = listed.iter().map(|contender| (contender.mode, contender.state)).collect();
    let shared = Mode::Shared;
    let exclusive = Mode::Exclusive;
    let holds = ContenderState::Holding;
    let waits = ContenderState::Waiting;
    assert_eq!(states, [(shared, holds), (shared, holds), (exclusive, waits), (shared, waits)]);

    assert_eq!(
        admin.contenders(Recipe::Mutex, "one").await.expect("listed"),
        [],
        "the mutex of the same name is separate"
    );

    assert_eq!(admin.ask_to_release(Recipe::RwLock, "one", "a test").await.expect("asked"), 2);
    for reader in &readers {
        assert_eq!(soon("both readers receive the request", reader.asked_to_release()).await, "a test");
    }

    let broken = admin.grace(Duration::ZERO).force_release(Recipe::RwLock, "one", "a test").await;
    assert_eq!(broken.expect("broken"), Released::ByForce);
    for reader in &readers {
        assert_ne!(soon("the loss is reported to both readers", reader.lost()).await, LossReason::Released);
    }

    let writer = granted("the writer is next", writing).await;
    assert!(writer.is_held() && !writer.is_asked_to_release() && !reading.is_finished());
    writer.release().await.expect("released");
    release_when_granted("the last reader is granted", reading).await;
    fixture.wait_until_empty().await;
}

pub(super) async fn watch_reports_changes_to_the_queue(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;
    let watcher = fixture.coordinator().await;
    let admin = watcher.admin();
    assert_fails(admin.watch(Recipe::Mutex, ""), ErrorKind::InvalidName);
    let mut stream = admin.watch(Recipe::Mutex, "one").expect("a good name");
    assert_eq!(stream.name(), "one");
    next_matching(&mut stream, "the queue is empty", Vec::is_empty).await;

    let guard = coordinator.mutex("one").lock().await.expect("locked");
    let waiting = spawn_lock(other.mutex("one"));
    let seen = next_matching(&mut stream, "a holder and a waiter are listed", |queue| queue.len() == 2).await;
    assert_eq!((seen[0].state, seen[1].state), (ContenderState::Holding, ContenderState::Waiting));
    assert_eq!(seen[0].fencing_token, guard.fencing_token());
    assert!(seen.iter().all(|contender| contender.details.is_some()), "created by leasehold");
    admin.ask_to_release(Recipe::Mutex, "one", "a test").await.expect("asked");
    let asked = |queue: &Vec<ContenderInfo>| {
        let details = queue.first().and_then(|first| first.details.as_ref());
        details.is_some_and(|details| details.asked_to_release.as_deref() == Some("a test"))
    };
    next_matching(&mut stream, "the update of the entry is visible", asked).await;

    let second = seen[1].entry;
    guard.release().await.expect("released");
    let next = granted("the next waiter acquires", waiting).await;
    let alone = |queue: &Vec<ContenderInfo>| {
        queue.len() == 1 && (queue[0].entry, queue[0].state) == (second, ContenderState::Holding)
    };
    next_matching(&mut stream, "the waiter becomes the holder", alone).await;
    next.release().await.expect("released");
    next_matching(&mut stream, "the queue is empty again", Vec::is_empty).await;

    watcher.shutdown(TEST_TIMEOUT).await.expect("shut down");
    soon("the stream ends", async { while stream.next().await.is_some() {} }).await;
    fixture.wait_until_empty().await;
}

pub(super) async fn names_are_listed_by_recipe_and_prefix(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let admin = coordinator.admin();
    assert_eq!(admin.names(Recipe::Mutex, "").await.expect("listed"), Vec::<String>::new());

    let names = ["cache", "cache/a", "cache/ä b", "cachet", "..", "%2F", "/", "Cache/a", "锁"];
    let mut guards = Vec::new();
    for name in names {
        guards.push(coordinator.mutex(name).lock().await.expect("locked"));
    }
    let reader = coordinator.rw_lock("cache/read").read().await.expect("locked");
    let left = coordinator.mutex("cache/left").lock().await.expect("locked");
    left.release().await.expect("released");

    let mut all = names;
    all.sort_unstable();
    assert_eq!(admin.names(Recipe::Mutex, "").await.expect("listed"), all);
    assert_eq!(admin.names(Recipe::Mutex, "cache/").await.expect("listed"), ["cache/a", "cache/ä b"]);
    assert_eq!(admin.names(Recipe::Mutex, "cachet").await.expect("listed"), ["cachet"]);
    assert_eq!(admin.names(Recipe::Mutex, "/").await.expect("listed"), ["/"]);

    assert_eq!(admin.names(Recipe::RwLock, "").await.expect("listed"), ["cache/read"]);
    for recipe in
        Recipe::ALL.iter().copied().filter(|recipe| ![Recipe::Mutex, Recipe::RwLock].contains(recipe))
    {
        assert_eq!(admin.names(recipe, "").await.expect("listed"), Vec::<String>::new(), "{recipe}");
    }

    drop((guards, reader));
    fixture.wait_until_empty().await;
}

pub(super) async fn foreign_entries_are_listed_as_foreign(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let observer = fixture.observer().await;

    // Insert foreign data next to the entries, and an entry with a foreign value.
    fixture.service.insert_foreign_data(&fixture.path("one")).await;
    let foreign = fixture.list_keys().await;
    let attempt = new_attempt();
    let value = Bytes::from_static(b"\xff\0 not of leasehold's making");
    let entry = NewEntry { attempt, mode: Mode::Exclusive, value: value.clone(), only_if_free: false };
    observer.queue("one").enqueue(entry).await.expect("placed");
    let waiting = spawn_lock(coordinator.mutex("one"));
    observer.wait_for_len("one", 2).await;

    let listed = coordinator.admin().contenders(Recipe::Mutex, "one").await.expect("listed");
    let [foreign_client, ours] = &listed[..] else { panic!("two: {listed:?}") };
    assert_eq!(
        (foreign_client.state, &foreign_client.details, &foreign_client.raw_value),
        (ContenderState::Holding, &None, &value)
    );
    assert!(foreign_client.to_string().contains("not in leasehold's format"), "{foreign_client}");
    assert!(ours.details.is_some() && ours.state == ContenderState::Waiting);

    assert_fails_for(
        coordinator.admin().ask_to_release(Recipe::Mutex, "one", "a test").await,
        ErrorKind::Corrupt,
        "one",
    );
    assert_eq!(
        coordinator.admin().contenders(Recipe::Mutex, "one").await.expect("listed").len(),
        2,
        "nothing was changed"
    );

    let released = coordinator.admin().force_release(Recipe::Mutex, "one", "a test").await.expect("broken");
    assert_eq!(released, Released::ByForce);
    release_when_granted("the next waiter acquires", waiting).await;
    assert_eq!(fixture.list_keys().await, foreign, "foreign data is unchanged");
}
