//! Random operations on a queue, compared with a model after each step.

use bytes::Bytes;
use leasehold_core::backend::{
    AttemptId, BackendErrorKind, Contenders, EnqueueOutcome, EnqueueStatus, Mode, NewEntry, UpdateEntry,
    UpdateEntryOutcome, WithdrawOutcome,
};

use super::queue_client::*;
use crate::SeededRng;

const CLIENTS: usize = 3;
const STEPS: usize = 80;

/// The expected state of an entry.
#[derive(Debug, Clone, PartialEq)]
struct ModelEntry {
    attempt: AttemptId,
    client: usize,
    order: u64,
    mode: Mode,
    value: Bytes,
    version: u64,
}

/// The expected state of the queue.
#[derive(Default)]
struct Model {
    entries: Vec<ModelEntry>,
    /// Attempts that were removed or never placed.
    absent_attempts: Vec<AttemptId>,
    highest_order: u64,
}

impl Model {
    fn admits(&self, mode: Mode) -> bool {
        match mode {
            Mode::Exclusive => self.entries.is_empty(),
            Mode::Shared => self.entries.iter().all(|entry| entry.mode == Mode::Shared),
            Mode::Permits { .. } => {
                let modes = || self.entries.iter().map(|entry| entry.mode).chain([mode]);
                let count = |mode| if let Mode::Permits { count, .. } = mode { count } else { 0 };
                let total: u32 = modes().map(count).sum();
                modes().all(|mode| matches!(mode, Mode::Permits { limit, .. } if total <= limit))
            }
        }
    }

    fn remove_entry(&mut self, at: usize) {
        self.absent_attempts.push(self.entries.remove(at).attempt);
    }
}

fn random_mode(rng: &SeededRng) -> Mode {
    let permits = |count, limit| Mode::Permits { count, limit, marked: false };
    rng.pick(&[Mode::Exclusive, Mode::Shared, Mode::Shared, permits(1, 3), permits(2, 3), permits(1, 4)])
}

pub(super) async fn random_operations_match_the_queue_model(fixture: Fixture) {
    let rng = SeededRng::from_env("random_operations_match_the_queue_model");
    let mut clients = Vec::new();
    for _ in 0..CLIENTS {
        clients.push(fixture.client().await);
    }

    let mut model = Model::default();
    let mut history = Vec::new();
    for step in 0..STEPS {
        let acting = rng.index(CLIENTS);
        let client = &clients[acting];
        let what = rng.below(12);
        history.push((acting, what));
        wait_until_matches_model(client, &model).await;

        let at = (!model.entries.is_empty()).then(|| rng.index(model.entries.len()));
        match (what, at) {
            (0..=3, _) => {
                let attempt = new_attempt();
                let mode = random_mode(&rng);
                let only_if_free = rng.below(3) == 0;
                let value = Bytes::from(format!("step {step}"));
                let new = NewEntry { attempt, mode, value: value.clone(), only_if_free };

                match client.try_enqueue(new).await.expect("an enqueue succeeds") {
                    EnqueueOutcome::Placed { order, .. } => {
                        assert!(!only_if_free || model.admits(mode), "{mode} got in: {history:?}");
                        assert!(order > model.highest_order, "orders grow: {history:?}");

                        model.highest_order = order;
                        let version = order;
                        model.entries.push(ModelEntry {
                            attempt,
                            client: acting,
                            order,
                            mode,
                            value,
                            version,
                        });
                    }
                    EnqueueOutcome::Busy => {
                        assert!(only_if_free && !model.admits(mode), "{mode} was kept out: {history:?}");
                        model.absent_attempts.push(attempt);
                    }
                }
            }
            (4, Some(at)) => {
                // Only the owning session ever repeats an enqueue.
                let entry = &model.entries[at];
                let again = clients[entry.client].enqueue_exclusive(entry.attempt).await;
                assert_eq!(again, entry.order, "the same place: {history:?}");
            }
            (5 | 6, Some(at)) => {
                let enqueue_status = rng.pick(&[EnqueueStatus::Confirmed, EnqueueStatus::Unknown]);
                let withdrawn = client.withdraw_as(model.entries[at].attempt, enqueue_status).await;
                assert_eq!(withdrawn, WithdrawOutcome::Removed, "{history:?}");
                model.remove_entry(at);
            }
            (7, _) if !model.absent_attempts.is_empty() => {
                let attempt = model.absent_attempts[rng.index(model.absent_attempts.len())];
                assert_eq!(client.withdraw(attempt).await, WithdrawOutcome::NotFound, "{history:?}");

                let change =
                    UpdateEntry { attempt, mode: Mode::Shared, value: Bytes::new(), if_version: None };
                assert_fails(client.try_update_entry(change).await, BackendErrorKind::NoEntry);
            }
            (8 | 9, Some(at)) => {
                let entry = &mut model.entries[at];
                let if_version = rng.pick(&[None, Some(entry.version), Some(entry.version + 1)]);
                // Only the owner of an entry changes its mode.
                let mode = if entry.client == acting { random_mode(&rng) } else { entry.mode };
                let value = Bytes::from(format!("changed in step {step}"));
                let change = UpdateEntry { attempt: entry.attempt, mode, value: value.clone(), if_version };

                match client.try_update_entry(change).await.expect("an update succeeds") {
                    UpdateEntryOutcome::Done { version } => {
                        assert_ne!(if_version, Some(entry.version + 1), "{history:?}");
                        assert!(version > entry.version, "versions grow: {history:?}");

                        model.highest_order = model.highest_order.max(entry.order);
                        entry.mode = mode;
                        entry.value = value;
                        entry.version = version;
                    }
                    UpdateEntryOutcome::VersionDiffers => {
                        assert_eq!(if_version, Some(entry.version + 1), "{history:?}");
                    }
                }
            }
            (10, _) => {
                soon("close finishes", client.session.close()).await;
                clients[acting] = fixture.client().await;
                while let Some(at) = model.entries.iter().position(|entry| entry.client == acting) {
                    model.remove_entry(at);
                }
            }
            _ => {}
        }

        // Every session must read the current state.
        let read = clients[rng.index(CLIENTS)].entries().await;
        let read: Vec<_> =
            read.into_iter().map(|e| (e.attempt, e.order, e.mode, e.value, e.version)).collect();
        let expected = model.entries.iter().cloned();
        let expected: Vec<_> = expected.map(|e| (e.attempt, e.order, e.mode, e.value, e.version)).collect();
        assert_eq!(read, expected, "{history:?}");
    }

    for client in &clients {
        wait_until_matches_model(client, &model).await;
    }
}

/// Waits until the session's replica matches the model.
async fn wait_until_matches_model(client: &QueueClient, model: &Model) {
    let expected = || model.entries.iter().map(|entry| (entry.attempt, entry.mode));
    let matches = |seen: &Contenders| seen.iter().map(|entry| (entry.attempt, entry.mode)).eq(expected());
    client.wait_for_queue("the replica matches the model", matches).await;
}
