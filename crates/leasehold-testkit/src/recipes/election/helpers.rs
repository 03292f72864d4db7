//! Helpers for the election cases.

use std::sync::Arc;

use leasehold_core::backend::KeyKind;
use leasehold_core::backend::sync::Mutex as SyncMutex;
use leasehold_core::election::{Candidate, LeaderStream};
use leasehold_core::{Coordinator, Election, Error, Held, Leadership};
use tokio::task::JoinHandle;

use crate::fixture::{Observer, granted, next_matching, soon, spawn};

/// The name of the election in all cases.
pub(super) const NAME: &str = "one";

pub(super) fn election(coordinator: &Coordinator) -> Election {
    coordinator.election(NAME)
}

pub(super) async fn become_leader(coordinator: &Coordinator, value: &'static str) -> Leadership {
    soon("the candidate is elected", election(coordinator).value(value).campaign()).await.expect("elected")
}

pub(super) fn spawn_campaign(
    coordinator: &Coordinator,
    value: &'static str,
) -> JoinHandle<Result<Leadership, Error>> {
    let election = election(coordinator);
    spawn(async move { election.clone().value(value).campaign().await })
}

pub(super) async fn wait_until_elected(campaigning: JoinHandle<Result<Leadership, Error>>) -> Leadership {
    granted("the next leads", campaigning).await
}

pub(super) async fn wait_for_candidates(observer: &Observer, count: usize) {
    observer.wait_for_len_of(KeyKind::Election, NAME, count).await;
}

/// Returns the next state. Panics if the stream has ended.
pub(super) async fn next(stream: &mut LeaderStream) -> Option<Candidate> {
    soon("a state is delivered", stream.next()).await.expect("the stream is still open")
}

/// Waits until the stream yields a leader with `value`, or no leader if `value` is `None`.
pub(super) async fn wait_for_leader(stream: &mut LeaderStream, value: Option<&str>) -> Option<Candidate> {
    let has_value = |state: &Option<Candidate>| {
        state.as_ref().map(|leader| &leader.value()[..]) == value.map(str::as_bytes)
    };
    next_matching(stream, &format!("{value:?} is shown"), has_value).await
}

/// All leaderships so far, in order.
///
/// A leadership only becomes held when it is granted. To rule out two leaders at once, it is
/// therefore enough to check at each grant that no earlier leadership is still held.
#[derive(Clone, Default)]
pub(super) struct LeaderHistory(Arc<SyncMutex<Vec<Held>>>);

impl LeaderHistory {
    pub(super) fn record(&self, leadership: &Leadership) {
        let mut before = self.0.lock();
        for (nth, held) in before.iter().enumerate() {
            assert!(!held.is_held(), "leadership {nth} of {} is still held", before.len());
            assert!(leadership.fencing_token() > held.fencing_token(), "tokens increase");
        }
        before.push(leadership.held());
    }

    pub(super) fn count(&self) -> usize {
        self.0.lock().len()
    }
}
