//! The part of a round that compares what the waiters saw with what the service has now.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::Ordering::Relaxed;

use futures_util::stream::{self, StreamExt};
use tokio::time::timeout;

use super::expected_state::{Awaited, ExpectedSnapshot, SeenEntry, SeenRegister, Wait};
use super::plan::QueuePlan;
use super::{Reconciler, run_all};
use crate::contract::backend_error::BackendError;
use crate::contract::batch::{BatchAnswer, BatchRead, Fingerprint, Recency};
use crate::contract::contenders::AttemptId;
use crate::contract::key_path::KeyPath;
use crate::contract::queue::Entry;
use crate::contract::session::VersionedValue;
use crate::engine::batch::{self, is_retryable};
use crate::observability;

/// A register with a larger value is compared by its fingerprint, which takes a request of its own.
const MAX_BATCHED_VALUE_BYTES: usize = 2 * 1024;

const CONCURRENT_BATCHES: usize = 4;

/// The results of a round's batched reads.
#[derive(Default)]
struct Findings<'a> {
    entries: HashMap<(&'a KeyPath, AttemptId), Entry>,
    registers: HashMap<&'a KeyPath, Option<VersionedValue>>,
    /// The paths for which a read failed.
    errors: HashMap<&'a KeyPath, BackendError>,
}

impl<'a> Findings<'a> {
    fn add(&mut self, read: &'a BatchRead, outcome: Result<BatchAnswer, BackendError>) {
        let (BatchRead::Entries(path) | BatchRead::Entry(path, _) | BatchRead::Register(path)) = read;
        match outcome {
            Ok(BatchAnswer::Entries(entries)) => {
                self.entries.extend(entries.into_iter().map(|entry| ((path, entry.attempt), entry)));
            }
            Ok(BatchAnswer::Register(content)) => _ = self.registers.insert(path, content),
            Err(error) => _ = self.errors.insert(path, error),
        }
    }

    fn check_read(&self, path: &KeyPath) -> Result<(), BackendError> {
        self.errors.get(path).map_or(Ok(()), |error| Err(error.duplicate()))
    }

    fn has_entry(&self, path: &KeyPath, seen: &SeenEntry) -> bool {
        self.entries.get(&(path, seen.attempt)).is_some_and(|entry| seen.matches(entry))
    }
}

impl Reconciler {
    /// Wakes every waiter whose view may be outdated.
    pub(super) async fn compare(
        &self,
        expected: &ExpectedSnapshot,
        plans: BTreeMap<&KeyPath, QueuePlan<'_>>,
    ) -> Result<(), BackendError> {
        let register_waits = || {
            expected.waits.iter().filter_map(|wait| match &wait.awaited {
                Awaited::Register(seen) => Some((wait, seen.as_ref())),
                _ => None,
            })
        };

        let small = register_waits().filter(|(_, seen)| seen.is_some_and(|seen| large(seen).is_none()));
        let mut reads: Vec<_> = small.map(|(wait, _)| BatchRead::Register(wait.path.clone())).collect();
        reads.extend(plans.iter().flat_map(|(path, plan)| plan.reads(path)));
        let findings = self.read(&reads).await;

        // Collected first: the compiler cannot prove that a stream over closures is `Send`.
        let registers: Vec<_> =
            register_waits().map(|(wait, seen)| self.compare_register(wait, seen, &findings)).collect();
        let queues: Vec<_> =
            plans.into_iter().map(|(path, plan)| self.compare_queue(path, plan, &findings)).collect();

        let registers = run_all(registers).await;
        let queues = run_all(queues).await;
        registers.and(queues)
    }

    async fn read<'a>(&self, reads: &'a [BatchRead]) -> Findings<'a> {
        let batch_size = self.batch_size.load(Relaxed);
        let batches: Vec<_> = reads.chunks(batch_size).map(|reads| self.read_batch(reads)).collect();
        let outcomes = stream::iter(batches).buffered(CONCURRENT_BATCHES).concat().await;
        self.batch_size.store(batch::size_after(&outcomes), Relaxed);

        let mut findings = Findings::default();
        for (read, outcome) in reads.iter().zip(outcomes) {
            findings.add(read, outcome);
        }
        findings
    }

    async fn read_batch(&self, reads: &[BatchRead]) -> Vec<Result<BatchAnswer, BackendError>> {
        match batch::read(&*self.session, reads, Recency::Unconfirmed).await {
            Ok(outcomes) => outcomes.collect().await,
            Err(error) => reads.iter().map(|_| Err(error.duplicate())).collect(),
        }
    }

    async fn compare_register(
        &self,
        wait: &Wait,
        seen: Option<&SeenRegister>,
        findings: &Findings<'_>,
    ) -> Result<(), BackendError> {
        let is_unchanged = match seen {
            Some(seen) => self.is_unchanged(&wait.path, seen, findings).await,
            None => Ok(false),
        };

        match is_unchanged {
            Ok(true) => {}
            Err(error) if is_retryable(&error) => return Err(error),
            // The waiter finds out about a permanent error from its own request.
            Ok(false) | Err(_) => {
                self.reload_and_wake(self.session.reload_register(&wait.path), &[wait]).await;
            }
        }
        Ok(())
    }

    async fn is_unchanged(
        &self,
        register: &KeyPath,
        seen: &SeenRegister,
        findings: &Findings<'_>,
    ) -> Result<bool, BackendError> {
        let Some(content) = large(seen) else {
            findings.check_read(register)?;
            return Ok(findings.registers.get(register) == Some(&seen.content));
        };

        if seen.reconnections != self.expected.reconnection_count() {
            return Ok(false);
        }
        self.session.register_matches(register, &Fingerprint::of(content)).await
    }

    async fn compare_queue(
        &self,
        path: &KeyPath,
        plan: QueuePlan<'_>,
        findings: &Findings<'_>,
    ) -> Result<(), BackendError> {
        let QueuePlan { mut outdated, mut changed, to_compare } = plan;

        let read = findings.check_read(path);
        if read.is_ok() {
            let differing = to_compare.into_iter().filter(|(_, seen)| !findings.has_entry(path, seen));
            changed.extend(differing.map(|(wait, _)| wait));
        }

        // Check before reloading, which may make the backend wake the waiters. Observed values can
        // change so often that a notification is bound to be on its way now and then.
        let was_missed =
            |wait: &&Wait| matches!(wait.awaited, Awaited::Entry(_)) && self.expected.is_waiting(wait);
        if changed.iter().any(was_missed) {
            observability::change_reconciled(self.origin, path);
        }

        outdated.extend(changed);
        if !outdated.is_empty() {
            self.reload_and_wake(self.session.queue(path).reload(), &outdated).await;
        }
        read
    }

    async fn reload_and_wake(&self, reload: impl Future<Output = ()>, waits: &[&Wait]) {
        // If this times out, the reload carries on and the backend wakes the affected waiters.
        let _ = timeout(self.request_timeout, reload).await;

        for wait in waits {
            self.expected.wake(wait);
        }
    }
}

/// Returns the content if it is too large to download in every round.
fn large(seen: &SeenRegister) -> Option<&VersionedValue> {
    seen.content.as_ref().filter(|content| content.value.len() > MAX_BATCHED_VALUE_BYTES)
}
