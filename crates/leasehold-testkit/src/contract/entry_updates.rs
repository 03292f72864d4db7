//! Cases for `update_entry`: updates in place, compare-and-set, and updates by another session.

use std::assert_matches;

use futures::future::join_all;
use leasehold_core::backend::{BackendErrorKind, Mode, UpdateEntry, UpdateEntryOutcome};

use super::queue_client::*;

pub(super) async fn update_entry_preserves_the_queue_position_and_order_number(fixture: Fixture) {
    let client = fixture.client().await;
    let other = fixture.client().await;
    let a = client.enqueue_new().await;
    let b = client.enqueue_new().await;
    let c = client.enqueue_new().await;

    let before = client.entry(b).await;
    let position = client.contenders().await.get(b).expect("the entry exists").position;
    let mut version = before.version;
    let changes = [
        (Mode::Shared, "shared"),
        (Mode::Shared, ""),
        (Mode::Permits { count: 2, limit: 5, marked: true }, "permits"),
        (Mode::Exclusive, "exclusive again"),
    ];

    for (mode, value) in changes {
        let published = client.update_entry(b, mode, value).await;
        assert!(published > version, "the version grows");
        version = published;

        for client in [&client, &other] {
            client.wait_for_entry(b, "the mode is seen", |seen| seen == Some(mode)).await;
            let entry = client.entry(b).await;
            assert_eq!((entry.order, entry.mode, entry.version), (before.order, mode, version));
            assert_eq!(entry.value, value);
            assert_eq!(client.attempts().await, [a, b, c]);
        }
        let now = client.contenders().await.get(b).expect("the entry exists");
        assert_eq!(now.position, position);
    }

    assert_eq!(client.enqueue_exclusive(b).await, before.order, "a repeated enqueue finds the updated entry");
    assert_eq!(client.attempts().await, [a, b, c]);

    client.withdraw(b).await;
    assert_eq!(client.attempts().await, [a, c], "a withdrawal finds the updated entry");
}

pub(super) async fn update_entry_rejects_a_stale_version(fixture: Fixture) {
    let client = fixture.client().await;
    let attempt = client.enqueue_new().await;
    let first = client.entry(attempt).await.version;
    let change = |mode, value: &'static str, version| UpdateEntry {
        attempt,
        mode,
        value: value.into(),
        if_version: Some(version),
    };

    let done = client.try_update_entry(change(Mode::Exclusive, "second", first)).await.expect("published");
    let UpdateEntryOutcome::Done { version: second } = done else { panic!("the version was right") };

    for mode in [Mode::Exclusive, Mode::Shared] {
        let stale = client.try_update_entry(change(mode, "stale", first)).await.expect("answered");
        assert_eq!(stale, UpdateEntryOutcome::VersionDiffers);
    }
    let entry = client.entry(attempt).await;
    assert_eq!((entry.version, &entry.value[..], entry.mode), (second, &b"second"[..], Mode::Exclusive));

    let done = client.try_update_entry(change(Mode::Shared, "third", second)).await.expect("published");
    assert_matches!(done, UpdateEntryOutcome::Done { version } if version > second);
}

pub(super) async fn update_entry_by_another_session_keeps_the_owner(fixture: Fixture) {
    let owner = fixture.client().await;
    let revoker = fixture.client().await;
    let attempt = new_attempt();
    let order = owner.enqueue_exclusive(attempt).await;
    let version = revoker.update_entry(attempt, Mode::Exclusive, "please leave").await;
    let entry = owner.entry(attempt).await;
    assert_eq!((entry.order, entry.version, &entry.value[..]), (order, version, &b"please leave"[..]));
    revoker.session.close().await;
    assert_eq!(owner.entry(attempt).await, entry, "the entry still belongs to its owner's session");
    fixture.service.expire_session(&owner.session.id()).await;
    fixture.wait_until_no_keys_of(attempt).await;
}

pub(super) async fn update_entry_fails_for_a_missing_entry(fixture: Fixture) {
    let client = fixture.client().await;
    let never = new_attempt();
    let left = new_attempt();
    client.enqueue_exclusive(left).await;
    client.withdraw(left).await;
    for attempt in [never, left] {
        for mode in [Mode::Exclusive, Mode::Shared] {
            let change = UpdateEntry { attempt, mode, value: "v".into(), if_version: None };
            assert_fails(client.try_update_entry(change).await, BackendErrorKind::NoEntry);
        }
    }
    assert_eq!(client.attempts().await, []);
    assert_eq!(client.entries().await, []);
}

pub(super) async fn concurrent_entry_updates_do_not_overwrite_each_other(fixture: Fixture) {
    const EACH: usize = 8;
    let clients = join_all((0..3).map(|_| fixture.client())).await;
    let attempt = clients[0].enqueue_new().await;
    clients[0].update_entry(attempt, Mode::Exclusive, "").await;

    join_all(clients.iter().map(async |client| {
        for _ in 0..EACH {
            loop {
                let seen = client.entry(attempt).await;
                // Let the other clients read in between, even if the backend never yields.
                tokio::task::yield_now().await;

                let value = [&seen.value[..], b"+"].concat().into();
                let change = UpdateEntry { attempt, mode: seen.mode, value, if_version: Some(seen.version) };
                if let UpdateEntryOutcome::Done { .. } =
                    client.try_update_entry(change).await.expect("answered")
                {
                    break;
                }
            }
        }
    }))
    .await;

    assert_eq!(clients[0].entry(attempt).await.value.len(), EACH * clients.len());
}
