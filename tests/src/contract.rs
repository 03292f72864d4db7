//! Helpers for tests that call a backend directly. Paths are in the default namespace.

use std::sync::Arc;
use std::time::{Duration, Instant};

use leasehold_core::{
    AttemptId, AttemptIds, BackendError, BackendErrorKind, Clock, EnqueueOutcome, EnqueueStatus, HeldEntry,
    KeyPath, Kind, Liveness, LossReason, Mode, Namespace, NewEntry, Queue, RegisterWrite,
    RegisterWriteOutcome, Session, SessionOptions, WatchTarget, WithdrawOutcome,
};
use leasehold_testkit::soon;
use tokio::task::JoinHandle;

/// Returns options for a session on a real server.
pub fn session_options(ttl: Duration, request_timeout: Duration) -> SessionOptions {
    let (namespace, connect_timeout) = (Namespace::default(), Duration::from_secs(30));
    SessionOptions { namespace, ttl, connect_timeout, request_timeout, clock: Clock::system() }
}

/// Returns the path of a recipe.
pub fn path(kind: Kind, name: &str) -> KeyPath {
    KeyPath::new(&Namespace::default(), kind, name).unwrap()
}

/// Returns the path of a mutex.
pub fn lock(name: &str) -> KeyPath {
    path(Kind::Lock, name)
}

/// Returns the path of a register.
pub fn register(name: &str) -> KeyPath {
    path(Kind::Register, name)
}

/// Returns an unconditional write.
pub fn write(value: &'static str) -> RegisterWrite {
    RegisterWrite { value: value.into(), if_version: None, if_held: None }
}

/// Returns a write that requires only `held`.
pub fn guarded_write(held: &HeldEntry) -> RegisterWrite {
    RegisterWrite { if_held: Some(held.clone()), ..write("guarded") }
}

/// Reads an entry that must exist, and returns the condition that names it.
pub async fn held_entry(session: &dyn Session, queue: &KeyPath, attempt: AttemptId) -> HeldEntry {
    let entry = session.queue(queue).entry(attempt).await.unwrap().expect("the entry exists");
    HeldEntry { queue: queue.clone(), attempt, order: entry.order, mode: entry.mode }
}

/// Returns the version of a write that must have succeeded.
#[track_caller]
pub fn written(outcome: Result<RegisterWriteOutcome, BackendError>) -> u64 {
    let Ok(RegisterWriteOutcome::Written { version }) = outcome else { panic!("{outcome:?}") };
    version
}

/// Returns an exclusive entry.
pub fn entry(attempt: AttemptId) -> NewEntry {
    NewEntry { attempt, mode: Mode::Exclusive, value: "value".into(), only_if_free: false }
}

/// Returns the order of an entry that must have been placed.
#[track_caller]
pub fn placed(outcome: EnqueueOutcome) -> u64 {
    let EnqueueOutcome::Placed { order, .. } = outcome else { panic!("{outcome:?}") };
    order
}

/// Enqueues an exclusive entry and returns its order, or the backend's error.
pub async fn try_enqueue(queue: &dyn Queue, attempt: AttemptId) -> Result<u64, BackendError> {
    queue.enqueue(entry(attempt)).await.map(placed)
}

/// Enqueues an exclusive entry for the next attempt.
pub async fn enqueue(queue: &dyn Queue, ids: &AttemptIds) -> AttemptId {
    let attempt = ids.next();
    try_enqueue(queue, attempt).await.unwrap();
    attempt
}

/// Withdraws an entry with a confirmed enqueue.
pub async fn withdraw(queue: &dyn Queue, attempt: AttemptId) -> WithdrawOutcome {
    queue.withdraw(attempt, EnqueueStatus::Confirmed).await.unwrap()
}

/// Returns the session's view of the queue, in order.
pub async fn contenders(queue: &dyn Queue) -> Vec<AttemptId> {
    let mut seen = Vec::new();
    queue.contenders(&mut |contenders| seen = contenders.iter().map(|c| c.attempt).collect()).await.unwrap();
    seen
}

/// Returns the target for the removal or mode change of an exclusive entry.
pub fn entry_interest(attempt: AttemptId) -> WatchTarget {
    WatchTarget::Entry { attempt, mode: Mode::Exclusive, version: None }
}

/// Waits for [`entry_interest`] in a new task.
pub fn spawn_watch(queue: Arc<dyn Queue>, attempt: AttemptId) -> JoinHandle<Result<(), BackendError>> {
    tokio::spawn(async move { queue.changed(entry_interest(attempt)).await })
}

/// Returns the error kind of a call that must have failed.
#[track_caller]
pub fn kind<T>(outcome: Result<T, BackendError>) -> BackendErrorKind {
    outcome.map(drop).unwrap_err().kind()
}

/// Asserts that a call failed with `kind`, and that the message contains `words`.
#[track_caller]
pub fn assert_fails<T>(
    outcome: Result<T, BackendError>,
    kind: BackendErrorKind,
    words: &str,
) -> BackendError {
    let error = outcome.map(drop).unwrap_err();
    assert_eq!(error.kind(), kind, "{error:?}");
    assert!(error.to_string().contains(words), "{words}: {error}");
    error
}

/// Repeats a call until it succeeds. Panics on a permanent error.
pub async fn retry_transient<T>(call: impl AsyncFn() -> Result<T, BackendError>) -> T {
    loop {
        match call().await {
            Ok(output) => return output,
            Err(error) => assert!(error.is_transient(), "{error:?}"),
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Waits until the session is suspect.
pub async fn until_suspect(session: &dyn Session) {
    let mut states = session.liveness().subscribe();
    soon(states.wait_for(|state| matches!(state, Liveness::Suspect { .. }))).await.unwrap();
}

/// Waits until the session is live. Panics if the session is lost instead.
pub async fn until_live(session: &dyn Session) {
    let mut states = session.liveness().subscribe();
    let state = *soon(states.wait_for(|state| !matches!(state, Liveness::Suspect { .. }))).await.unwrap();
    assert!(matches!(state, Liveness::Live { .. }), "{state:?}");
}

/// Asserts that `lost` reports a passed deadline before `event` ends. Returns the event's output.
pub async fn assert_lost_before<T>(
    lost: impl Future<Output = LossReason>,
    event: impl Future<Output = T>,
) -> T {
    let ((reason, lost_at), (output, event_at)) =
        tokio::join!(async { (lost.await, Instant::now()) }, async { (event.await, Instant::now()) });
    assert_eq!(reason, LossReason::DeadlinePassed);
    assert!(lost_at < event_at, "{:?} too late", lost_at - event_at);
    output
}
