//! Test helpers.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::backend::{
    AttemptId, AttemptIds, BackendError, Contenders, EnqueueOutcome, EnqueueStatus, KeyKind, KeyPath,
    LockBackend, Mode, NewEntry, Queue, QueueScope, Session, SessionOptions, WatchTarget,
};
use leasehold_core::config::Namespace;
use leasehold_memory::{Call, Fault, MemoryBackend, MemoryService, Operation};

pub(crate) const TTL: Duration = Duration::from_secs(10);
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) fn path(name: &str) -> KeyPath {
    KeyPath::new(&Namespace::default(), KeyKind::Mutex, name).unwrap()
}

pub(crate) fn options(backend: &MemoryBackend) -> SessionOptions {
    SessionOptions {
        namespace: Namespace::default(),
        ttl: TTL,
        connect_timeout: REQUEST_TIMEOUT,
        request_timeout: REQUEST_TIMEOUT,
        clock: backend.clock(),
        include_children: false,
    }
}

pub(crate) async fn open(service: &MemoryService) -> Arc<dyn Session> {
    let backend = service.backend();
    backend.open_session(options(&backend)).await.unwrap()
}

/// Creates a service on the runtime's clock, a session, and the session's queue `q`.
pub(crate) async fn service_with_queue() -> (MemoryService, Arc<dyn Session>, Arc<dyn Queue>) {
    let service = MemoryService::with_tokio_time();
    let session = open(&service).await;
    let queue = session.queue(&path("q"));
    (service, session, queue)
}

pub(crate) fn exclusive(attempt: AttemptId) -> NewEntry {
    NewEntry { attempt, mode: Mode::Exclusive, value: "me".into(), only_if_free: false }
}

pub(crate) async fn enqueue(queue: &Arc<dyn Queue>, attempt: AttemptId) -> Result<u64, BackendError> {
    match queue.enqueue(exclusive(attempt)).await? {
        EnqueueOutcome::Placed { order, .. } => Ok(order),
        EnqueueOutcome::Busy => unreachable!("only_if_free is not set"),
    }
}

pub(crate) async fn snapshot(queue: &Arc<dyn Queue>) -> Contenders {
    let mut seen = None;
    queue.view(QueueScope::Whole, &mut |contenders| seen = Some(contenders.clone())).await.unwrap();
    seen.unwrap()
}

pub(crate) fn until_deleted(attempt: AttemptId) -> WatchTarget {
    WatchTarget::Entry { attempt, mode: Mode::Exclusive, version: None }
}

pub(crate) fn attempts<const N: usize>() -> [AttemptId; N] {
    let ids = AttemptIds::new().unwrap();
    std::array::from_fn(|_| ids.next())
}

/// Returns a hook that injects `fault` into every call of `operation`.
pub(crate) fn fault_on_each(operation: Operation, fault: Fault) -> impl Fn(&Call) -> Fault + Send + Sync {
    move |call| if call.operation == operation { fault } else { Fault::None }
}

pub(crate) async fn withdraw(
    queue: &Arc<dyn Queue>,
    attempt: AttemptId,
) -> leasehold_core::backend::WithdrawOutcome {
    queue.withdraw(attempt, EnqueueStatus::Confirmed).await.unwrap()
}
