//! Cases for names, listings and foreign data.

use std::assert_matches;
use std::sync::Arc;

use futures::{StreamExt, stream};
use leasehold_core::backend::{BackendErrorKind, EnqueueStatus, HeldEntry, KeyKind, KeyPath, Mode};
use leasehold_core::config::{MAX_NAME_BYTES, Namespace};

use super::guarded_writes::guarded;
use super::queue_client::*;
use super::registers::apply;

const UNUSUAL_NAMES: [&str; 24] = [
    "a",
    "A",
    "a/b",
    "a/",
    "/a",
    "/",
    "//",
    ".",
    "..",
    "...",
    "%",
    "%2F",
    "%61",
    "a!b",
    "a b",
    " ",
    "*",
    "\\",
    "'\"",
    "naïve",
    "锁",
    "🔒",
    "zookeeper",
    "locks",
];

pub(super) fn unusual_names() -> impl Iterator<Item = String> {
    let longest = "x".repeat(MAX_NAME_BYTES);
    let widest = "锁".repeat(MAX_NAME_BYTES / 3);
    UNUSUAL_NAMES.into_iter().map(str::to_owned).chain([longest, widest])
}

pub(super) async fn unusual_names_do_not_collide(fixture: Fixture) {
    let session = fixture.session().await;
    let other = fixture.session().await;
    let mut paths: Vec<_> = unusual_names().map(|name| fixture.path(&name)).collect();

    for path in &paths {
        let client = QueueClient::new(Arc::clone(&session), path);
        assert!(client.enqueue_if_free(new_attempt(), Mode::Exclusive).await.is_some(), "{path} is free");
    }

    for path in &paths {
        let client = QueueClient::new(Arc::clone(&other), path);
        assert_eq!(client.contenders().await.len(), 1, "{path}");
        assert_eq!(client.enqueue_if_free(new_attempt(), Mode::Exclusive).await, None, "{path} is busy");
    }

    paths.sort();
    assert_eq!(other.queues(KeyKind::Mutex, "").await.expect("listed"), paths);

    // A prefix is plain text: no character is a wildcard.
    let segments = paths.iter().map(KeyPath::last_segment);
    for prefix in segments.chain(["x", "%", "%2", "_", "*", "?", "[a-z]", "\\", "absent"]) {
        let mut expected = paths.clone();
        expected.retain(|path| path.last_segment().starts_with(prefix));
        assert_eq!(other.queues(KeyKind::Mutex, prefix).await.expect("listed"), expected, "{prefix:?}");
    }
}

/// Returns a name of the maximum length that ends with `suffix`, and is padded with escaped bytes.
fn widest_name(suffix: &str) -> String {
    "%".repeat(MAX_NAME_BYTES - suffix.len()) + suffix
}

pub(super) async fn maximum_length_paths_do_not_collide(mut fixture: Fixture) {
    // Spell a unique id with two characters that both need escaping.
    let id = format!("{:b}", getrandom::u64().expect("randomness")).replace('0', "(").replace('1', ")");
    fixture.namespace = Namespace::parse(&widest_name(&id)).expect("a valid namespace");
    let session = fixture.direct_session().await;

    // These kinds have the longest segments, and the paths differ only in their last byte.
    let names = ["(", ")"].map(widest_name);
    let queues = names.each_ref().map(|name| fixture.path_of(KeyKind::DoubleBarrier, name));
    let registers = names.each_ref().map(|name| fixture.path_of(KeyKind::DoubleBarrierRound, name));

    let mut holds = Vec::new();
    for queue in &queues {
        let client = QueueClient::new(Arc::clone(&session), queue);
        let attempt = new_attempt();
        let order = client.enqueue_if_free(attempt, Mode::Exclusive).await.expect("a long path is free");
        assert_eq!(client.attempts().await, [attempt]);
        holds.push(HeldEntry { queue: queue.clone(), attempt, order, mode: Mode::Exclusive });

        let withdrawn = new_attempt();
        client.withdraw_as(withdrawn, EnqueueStatus::Unknown).await;
        assert_fails(
            client.try_enqueue(entry(withdrawn, Mode::Exclusive)).await,
            BackendErrorKind::Withdrawn,
        );
    }

    for (register, held) in registers.iter().zip(&holds) {
        apply(&session, register, guarded(held, Some(0))).await;
    }

    assert_eq!(session.queues(KeyKind::DoubleBarrier, "").await.expect("listed"), queues);
    assert_eq!(session.registers(KeyKind::DoubleBarrierRound, "", "", 3).await.expect("listed"), registers);
    assert_eq!(session.own_entries().await.expect("listed").len(), queues.len());
}

/// Many cases rely on these rules, but can't tell which of them is broken.
pub(super) async fn list_keys_shows_entries_and_tombstones_in_the_documented_format(fixture: Fixture) {
    let client = fixture.client().await;
    let attempt = client.enqueue_new().await;
    let withdrawn = new_attempt();
    client.withdraw_as(withdrawn, EnqueueStatus::Unknown).await;

    let keys = fixture.keys_of(attempt).await;
    let parent = format!("{}/", fixture.path("q"));
    assert_matches!(&keys[..], [key] if key.starts_with(&parent) && !key.contains('!'), "`list_keys` must show an entry as one key below {parent}, with its attempt id and no `!`");

    for key in fixture.keys_of(withdrawn).await {
        assert!(key.contains('!'), "`list_keys` must mark a tombstone with `!`: {key}");
    }

    fixture.service.expire_session(&client.session.id()).await;
    fixture.wait_until_no_keys_of(attempt).await;
    fixture.wait_until_no_keys_of(withdrawn).await;
}

pub(super) async fn only_non_empty_queues_are_listed(fixture: Fixture) {
    let session = fixture.session().await;
    let listed = async |kind| session.queues(kind, "").await.expect("listed");
    assert_eq!(listed(KeyKind::Mutex).await, []);
    let below =
        Namespace::parse(&format!("{}/locks", fixture.namespace.as_str())).expect("a valid namespace");
    let election = KeyPath::new(&fixture.namespace, KeyKind::Election, "b").expect("a valid name");
    let nested = KeyPath::new(&below, KeyKind::Mutex, "c").expect("a valid name");
    for path in [fixture.path("b"), fixture.path("a"), election.clone(), nested] {
        QueueClient::new(Arc::clone(&session), &path).enqueue_new().await;
    }
    let emptied = || QueueClient::new(Arc::clone(&session), &fixture.path("emptied"));
    let attempt = emptied().enqueue_new().await;
    session.write(&fixture.path("a register"), write("v", None)).await.expect("written");
    emptied().withdraw(attempt).await;
    assert_eq!(listed(KeyKind::Mutex).await, [fixture.path("a"), fixture.path("b")], "the paths are sorted");
    assert_eq!(listed(KeyKind::Election).await, [election]);
    assert_eq!(listed(KeyKind::Group).await, []);
}

pub(super) async fn a_multi_page_listing_is_complete(fixture: Fixture) {
    let mut paths: Vec<_> = (0..700).map(|index| fixture.path(&index.to_string())).collect();
    paths.sort();
    // With three entries per queue, a page can end inside a queue.
    let sessions = [fixture.session().await, fixture.session().await, fixture.session().await];
    let entries = sessions.iter().flat_map(|session| paths.iter().map(move |path| (session, path)));
    let enqueue = async |(session, path)| {
        QueueClient::new(Arc::clone(session), path).enqueue_new().await;
    };
    stream::iter(entries).for_each_concurrent(8, enqueue).await;
    assert_eq!(sessions[2].queues(KeyKind::Mutex, "").await.expect("listed"), paths);
    paths.retain(|path| path.last_segment().starts_with('3'));
    assert_eq!(sessions[2].queues(KeyKind::Mutex, "3").await.expect("listed"), paths);
}

pub(super) async fn foreign_data_is_ignored(fixture: Fixture) {
    let client = fixture.client().await;
    let other = fixture.client().await;
    let path = fixture.path("q");

    fixture.service.insert_foreign_data(&path).await;
    assert_eq!(client.attempts().await, []);
    assert_eq!(client.entries().await, []);
    assert_eq!(client.session.queues(KeyKind::Mutex, "").await.expect("listed"), []);

    let first = new_attempt();
    let second = new_attempt();
    assert!(client.enqueue_if_free(first, Mode::Exclusive).await.is_some(), "the queue is free");
    other.enqueue_exclusive(second).await;
    client.wait_for_attempts("both entries are visible", &[first, second]).await;

    // Insert again, now that both sessions have read the queue.
    fixture.service.insert_foreign_data(&path).await;
    futures::join!(other.wait_until_deleted(first), async {
        client.update_entry(first, Mode::Shared, "v").await;
        client.withdraw(first).await;
    });
    assert_eq!(other.attempts().await, [second]);
    assert_eq!(other.entries().await.len(), 1);

    other.withdraw_as(second, EnqueueStatus::Unknown).await;
    client.wait_for_attempts("the queue is empty", &[]).await;
    client.session.close().await;
    other.session.close().await;
}
