//! Injected faults during an outage.

use std::time::Duration;

use leasehold_core::backend::BackendErrorKind::{Indeterminate, Unavailable};
use leasehold_core::backend::{LockBackend, QueueScope};
use leasehold_memory::{Fault, MemoryBackend, MemoryService, Operation};
use tokio::time::{sleep, timeout};

use crate::fixture::*;

const SECOND: Duration = Duration::from_secs(1);

#[tokio::test(start_paused = true)]
async fn a_disconnect_overrides_injected_faults() {
    for fault in [Fault::DeliverLate(SECOND), Fault::DelayReply(SECOND), Fault::LoseRequest, Fault::Deny] {
        let service = MemoryService::with_tokio_time();
        let backend = service.backend();
        let session = backend.open_session(options(&backend)).await.unwrap();
        let queue = session.queue(&path("q"));
        let [attempt] = attempts();
        service.on_call(move |_| fault);
        backend.cut();
        let errors =
            [enqueue(&queue, attempt).await.err(), queue.view(QueueScope::Whole, &mut |_| {}).await.err()];
        sleep(SECOND * 2).await;
        assert!(service.entries(&path("q")).is_empty(), "{fault:?}");
        assert_eq!(errors.map(|error| error.map(|error| error.kind())), [Some(Unavailable); 2], "{fault:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_disconnect_blocks_delayed_replies_and_events() {
    for cut in [MemoryBackend::cut, MemoryBackend::cut_replies] {
        let service = MemoryService::with_tokio_time();
        let backend = service.backend();
        let session = backend.open_session(options(&backend)).await.unwrap();
        let queue = session.queue(&path("q"));
        let [attempt, absent] = attempts();

        service.on_call(|call| match call.operation {
            Operation::Wait => Fault::Delay(SECOND),
            _ => Fault::DelayReply(SECOND),
        });
        service.after(SECOND / 2, move |_| cut(&backend));

        let read = async { queue.view(QueueScope::Whole, &mut |_| {}).await };
        let event = timeout(SECOND * 3, queue.wait(QueueScope::Whole, until_deleted(absent)));
        let (written, read, event) = tokio::join!(enqueue(&queue, attempt), read, event);

        assert_eq!([written.unwrap_err().kind(), read.unwrap_err().kind()], [Indeterminate; 2]);
        assert!(event.is_err(), "{event:?}");
        assert_eq!(service.entries(&path("q")).len(), 1, "the request arrived before the outage");
    }
}

#[tokio::test(start_paused = true)]
async fn a_paused_service_sends_no_delayed_reply() {
    let service = MemoryService::with_tokio_time();
    let session = open(&service).await;
    service.on_call(|_| Fault::DelayReply(SECOND));
    service.pause();
    assert_eq!(
        session.queue(&path("q")).view(QueueScope::Whole, &mut |_| {}).await.unwrap_err().kind(),
        Indeterminate
    );
}
