//! Cases for register writes with `if_held`.

use leasehold_core::backend::{
    AttemptId, HeldEntry, KeyPath, Mode, RegisterWrite, RegisterWriteOutcome, UpdateEntry,
    UpdateEntryOutcome, WithdrawOutcome,
};

use super::queue_client::*;
use super::registers::{apply, put, read};

/// The kinds of register write, for each of which a backend may use a different request.
#[derive(Debug, Clone, Copy)]
pub(super) enum WriteKind {
    Overwrite,
    CompareAndSet,
    Create,
}

impl WriteKind {
    pub(super) const ALL: [Self; 3] = [Self::Overwrite, Self::CompareAndSet, Self::Create];

    /// Returns the register and the `if_version` of the write that follows one to `register`.
    pub(super) fn next(self, fixture: &Fixture, register: &KeyPath, version: u64) -> (KeyPath, Option<u64>) {
        match self {
            Self::Overwrite => (register.clone(), None),
            Self::CompareAndSet => (register.clone(), Some(version)),
            Self::Create => (fixture.register(&new_attempt().to_string()), Some(0)),
        }
    }
}

/// Enqueues an entry in queue `q` and returns a condition that refers to it.
pub(super) async fn place(
    fixture: &Fixture,
    client: &QueueClient,
    attempt: AttemptId,
    mode: Mode,
) -> HeldEntry {
    HeldEntry { queue: fixture.path("q"), attempt, order: client.enqueue(attempt, mode).await, mode }
}

pub(super) fn guarded(held: &HeldEntry, if_version: Option<u64>) -> RegisterWrite {
    RegisterWrite { if_held: Some(held.clone()), ..write("value", if_version) }
}

/// Asserts that the clients can write under `held`, but only with the right version.
async fn assert_held(fixture: &Fixture, clients: &[&QueueClient], held: &HeldEntry) {
    let register = fixture.register("r");
    for QueueClient { session, .. } in clients {
        let version = apply(session, &register, guarded(held, None)).await;
        let stale = put(session, &register, guarded(held, Some(0))).await;
        assert_eq!(stale, RegisterWriteOutcome::VersionDiffers, "{held:?}");
        apply(session, &register, guarded(held, Some(version))).await;
    }
}

/// Asserts that no client can write under `held`, with any version.
async fn assert_not_held(fixture: &Fixture, clients: &[&QueueClient], held: &HeldEntry) {
    let register = fixture.register("r");
    for QueueClient { session, .. } in clients {
        let before = read(session, &register).await;
        let version = before.as_ref().map_or(0, |before| before.version);
        for if_version in [None, Some(version), Some(version + 1), Some(u64::MAX)] {
            let outcome = put(session, &register, guarded(held, if_version)).await;
            assert_eq!(outcome, RegisterWriteOutcome::NotHeld, "{held:?} with {if_version:?}");
        }
        assert_eq!(read(session, &register).await, before, "nothing was written");
    }
}

pub(super) async fn conditional_write_succeeds_only_if_the_entry_exists(fixture: Fixture) {
    let client = fixture.client().await;
    let other = fixture.client().await;
    let held = place(&fixture, &client, new_attempt(), Mode::Exclusive).await;
    let withdrawn = place(&fixture, &client, new_attempt(), Mode::Exclusive).await;
    assert_eq!(client.withdraw(withdrawn.attempt).await, WithdrawOutcome::Removed);
    for missing in [withdrawn, HeldEntry { attempt: new_attempt(), ..held.clone() }] {
        assert_not_held(&fixture, &[&client], &missing).await;
    }
    assert_held(&fixture, &[&client, &other], &held).await;
    fixture.service.expire_session(&client.session.id()).await;
    other.wait_until_deleted(held.attempt).await;
    assert_not_held(&fixture, &[&other], &held).await;
}

pub(super) async fn conditional_write_requires_a_matching_mode(fixture: Fixture) {
    let client = fixture.client().await;
    let other = fixture.client().await;

    let permits = |count, limit, marked| Mode::Permits { count, limit, marked };
    // As a string, one limit is a prefix of another.
    let modes = [
        Mode::Exclusive,
        Mode::Shared,
        permits(1, 8, false),
        permits(1, 8, true),
        permits(1, 80, false),
        permits(2, 8, true),
    ];

    let placed = place(&fixture, &client, new_attempt(), Mode::Exclusive).await;
    for (stored, value) in modes.into_iter().zip(["", "value"].into_iter().cycle()) {
        client.update_entry(placed.attempt, stored, value).await;
        for mode in modes {
            let held = HeldEntry { mode, ..placed.clone() };
            match mode.unmarked() == stored.unmarked() {
                true => assert_held(&fixture, &[&client, &other], &held).await,
                false => assert_not_held(&fixture, &[&client, &other], &held).await,
            }
        }
    }
}

/// The second enqueue simulates a request that arrives after its retry.
pub(super) async fn a_recreated_entry_does_not_satisfy_stale_conditions(fixture: Fixture) {
    let client = fixture.client().await;
    let other = fixture.client().await;
    let attempt = new_attempt();
    let removed = place(&fixture, &client, attempt, Mode::Exclusive).await;
    let updated = client.update_entry(attempt, Mode::Exclusive, "updated").await;

    fixture.service.remove_queue(&removed.queue).await;
    let recreated = place(&fixture, &client, attempt, Mode::Exclusive).await;
    assert_not_held(&fixture, &[&client, &other], &removed).await;
    assert_held(&fixture, &[&client, &other], &recreated).await;

    for (sender, version) in [(&client, removed.order), (&client, updated), (&other, updated)] {
        let late =
            UpdateEntry { attempt, mode: Mode::Exclusive, value: "late".into(), if_version: Some(version) };
        assert_eq!(
            sender.try_update_entry(late).await.expect("answered"),
            UpdateEntryOutcome::VersionDiffers
        );
    }

    // A forced release is meant for the attempt, so it also removes the recreated entry.
    assert_eq!(other.withdraw(attempt).await, WithdrawOutcome::Removed);
    assert_not_held(&fixture, &[&client, &other], &recreated).await;
}
