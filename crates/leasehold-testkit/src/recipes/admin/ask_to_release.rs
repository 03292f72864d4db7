//! Cases for asking a holder to release.

use std::collections::BTreeSet;

use leasehold_core::ErrorKind;
use leasehold_core::admin::{EntryId, Recipe, Released};
use leasehold_core::backend::{UpdateEntry, UpdateEntryOutcome};
use leasehold_core::config::MAX_NAME_BYTES;

use super::ids;
use crate::fixture::{Fixture, TEST_TIMEOUT, acquire_and_release, granted, new_attempt, soon};
use crate::recipes::helpers::spawn_lock;

pub(super) async fn release_request_notifies_the_holder_without_revoking_the_lock(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;
    let admin = fixture.coordinator().await;
    let guard = coordinator.mutex("one").lock().await.expect("locked");
    let waiting = spawn_lock(other.mutex("one"));
    fixture.observer().await.wait_for_len("one", 2).await;
    assert!(!guard.is_asked_to_release());

    let who = "ops: deployment & more = %\n";
    assert_eq!(admin.admin().ask_to_release(Recipe::Mutex, "one", who).await.expect("asked"), 1);
    assert_eq!(soon("the request arrives", guard.asked_to_release()).await, who);
    assert!(guard.is_asked_to_release() && guard.is_held() && !guard.cancellation_token().is_cancelled());

    assert_eq!(admin.admin().ask_to_release(Recipe::Mutex, "one", "somebody else").await.expect("asked"), 1);
    let listed = admin.admin().contenders(Recipe::Mutex, "one").await.expect("listed");
    let asked = listed[0].details.as_ref().and_then(|details| details.asked_to_release.as_deref());
    assert_eq!(asked, Some(who), "the first requester is kept");

    assert_eq!(guard.run_ignoring_stop(async { 7 }).await.expect("the holder may continue"), 7);
    assert!(!waiting.is_finished());

    guard.release().await.expect("released");
    let next = granted("the next waiter acquires", waiting).await;
    assert!(next.is_held() && !next.is_asked_to_release(), "the next holder was not asked");
    next.release().await.expect("released");
    fixture.wait_until_empty().await;
}

pub(super) async fn release_request_right_after_the_grant_is_delivered(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let admin = fixture.coordinator().await;

    for round in 0..5 {
        let guard = coordinator.mutex("one").lock().await.expect("locked");
        assert_eq!(
            admin.admin().ask_to_release(Recipe::Mutex, "one", "a test").await.expect("asked"),
            1,
            "{round}"
        );
        assert_eq!(soon("the request arrives", guard.asked_to_release()).await, "a test");
        guard.release().await.expect("released");

        let guard = coordinator.mutex("one").lock().await.expect("locked");
        let admin = admin.admin().grace(TEST_TIMEOUT);
        let asking = admin.force_release(Recipe::Mutex, "one", "a test");
        let hearing = async {
            guard.asked_to_release().await;
            guard.release().await
        };

        let (broken, released) = soon("the request arrives", async { futures::join!(asking, hearing) }).await;
        released.expect("released");
        assert_eq!(broken.expect("answered"), Released::ByHolder, "{round}");
    }

    fixture.wait_until_empty().await;
}

pub(super) async fn release_request_to_a_waiter_is_delivered_after_the_grant(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;
    let admin = fixture.coordinator().await;
    let guard = coordinator.mutex("one").lock().await.expect("locked");
    let waiting = spawn_lock(other.mutex("one"));
    fixture.observer().await.wait_for_len("one", 2).await;
    let waiter = ids(&admin, "one").await[1];
    let asked = admin.admin().ask_entry_to_release(Recipe::Mutex, "one", waiter, "a test").await;
    assert!(asked.expect("asked"));
    assert!(!guard.is_asked_to_release(), "only the waiter was asked");
    guard.release().await.expect("released");
    let next = granted("the next waiter acquires", waiting).await;
    assert_eq!(soon("the new holder receives the request", next.asked_to_release()).await, "a test");
    assert!(next.is_held());
    next.release().await.expect("released");
    fixture.wait_until_empty().await;
}

/// Another client keeps updating the entry by compare-and-set, as a holder does.
pub(super) async fn release_request_merges_with_concurrent_entry_updates(fixture: Fixture) {
    const ROUNDS: usize = 6;
    const WRITES: usize = 8;
    let coordinator = fixture.coordinator().await;
    let admin = fixture.coordinator().await;
    let observer = fixture.observer().await;
    let queue = observer.queue("one");

    for round in 0..ROUNDS {
        let guard = coordinator.mutex("one").lock().await.expect("locked");
        let attempt = queue.entries().await.expect("listed").first().expect("the entry exists").attempt;
        let read = async || queue.entry(attempt).await.expect("read").expect("the entry exists");

        let writing = async {
            for number in 0..WRITES {
                loop {
                    let seen = read().await;
                    let value = [&seen.value[..], format!("&w{number}=x").as_bytes()].concat().into();
                    let if_version = Some(seen.version);
                    let change = UpdateEntry { attempt, mode: seen.mode, value, if_version };
                    if let UpdateEntryOutcome::Done { .. } =
                        queue.update_entry(change).await.expect("answered")
                    {
                        break;
                    }
                }
                tokio::task::yield_now().await;
            }
        };

        let asking = async { admin.admin().ask_to_release(Recipe::Mutex, "one", "a test").await };
        let ((), asked) =
            soon("the updates and the request complete", async { futures::join!(writing, asking) }).await;
        assert_eq!(asked.expect("asked"), 1);

        let value = read().await.value;
        let text = std::str::from_utf8(&value).expect("text");
        let fields: BTreeSet<_> = text.split('&').map(str::to_owned).collect();
        for number in 0..WRITES {
            assert!(fields.contains(&format!("w{number}=x")), "round {round}: {text}");
        }
        assert!(fields.contains("asked=a%20test"), "round {round}: {text}");

        assert_eq!(soon("the request arrives", guard.asked_to_release()).await, "a test");
        assert!(guard.is_held());
        guard.release().await.expect("released");
    }

    fixture.wait_until_empty().await;
}

pub(super) async fn release_request_does_not_change_entry_ownership(fixture: Fixture) {
    let fixture = fixture.with_session_kills();
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;
    let admin = fixture.coordinator().await;
    let guard = coordinator.mutex("one").lock().await.expect("locked");
    assert_eq!(admin.admin().ask_to_release(Recipe::Mutex, "one", "a test").await.expect("asked"), 1);
    soon("the request arrives", guard.asked_to_release()).await;
    let before = fixture.list_keys().await;
    admin.shutdown(TEST_TIMEOUT).await.expect("nothing is held");
    assert_eq!(fixture.list_keys().await, before, "the entry outlives the requester's session");
    let lost = tokio::time::timeout(fixture.longer_than_the_ttl(), guard.lost()).await;
    assert!(lost.is_err(), "{lost:?}");
    fixture.expire(&coordinator).await;
    acquire_and_release("the entry is deleted with its owner's session", other.mutex("one").lock()).await;
    fixture.wait_until_empty().await;
}

pub(super) async fn releasing_a_free_lock_is_a_no_op_and_bad_arguments_are_rejected(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let admin = coordinator.admin();

    assert_eq!(coordinator.admin().contenders(Recipe::Mutex, "free").await.expect("listed"), []);
    assert_eq!(
        coordinator.admin().ask_to_release(Recipe::Mutex, "free", "a test").await.expect("answered"),
        0
    );
    assert_eq!(
        coordinator.admin().force_release(Recipe::Mutex, "free", "a test").await.expect("answered"),
        Released::WasFree
    );

    let gone: EntryId = new_attempt().to_string().parse().expect("an id");
    let asked = admin.ask_entry_to_release(Recipe::Mutex, "free", gone, "a test").await;
    assert!(!asked.expect("answered"));
    let released = admin.force_release_entry(Recipe::Mutex, "free", gone, "a test").await;
    assert_eq!(released.expect("answered"), Released::WasFree);

    for bad in ["", "a\0b", &"x".repeat(MAX_NAME_BYTES + 1)] {
        let errors = [
            coordinator.admin().contenders(Recipe::Mutex, bad).await.map(drop).expect_err("refused"),
            coordinator
                .admin()
                .ask_to_release(Recipe::Mutex, bad, "a test")
                .await
                .map(drop)
                .expect_err("refused"),
            coordinator
                .admin()
                .force_release(Recipe::Mutex, bad, "a test")
                .await
                .map(drop)
                .expect_err("refused"),
        ];
        assert_eq!(errors.map(|error| error.kind()), [ErrorKind::InvalidName; 3]);
    }

    let guard = coordinator.mutex("held").lock().await.expect("locked");
    let long = "x".repeat(MAX_NAME_BYTES + 1);
    let errors = [
        coordinator
            .admin()
            .ask_to_release(Recipe::Mutex, "held", &long)
            .await
            .map(drop)
            .expect_err("refused"),
        coordinator.admin().force_release(Recipe::Mutex, "held", &long).await.map(drop).expect_err("refused"),
    ];
    assert_eq!(errors.map(|error| error.kind()), [ErrorKind::InvalidArgument; 2]);

    assert_eq!(
        coordinator.admin().ask_to_release(Recipe::Mutex, "held", &long[1..]).await.expect("asked"),
        1
    );
    assert_eq!(soon("the full requester name arrives", guard.asked_to_release()).await, long[1..]);
    guard.release().await.expect("released");
    fixture.wait_until_empty().await;
}
