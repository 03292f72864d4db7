//! Writes that a proxy delivers twice, with other events between the two copies.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use async_trait::async_trait;
use leasehold::memory::{Fault, MemoryService, Operation};
use leasehold::{Coordinator, ErrorKind};
use leasehold_core::backend::{BackendError, KeyPath, RegisterWrite, RegisterWriteOutcome, Session};
use leasehold_testkit::hooks::{BackendHooks, HookedBackend};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::MARKS;
use crate::fixture::*;

/// Sends every write again after a second, and returns the second reply.
#[derive(Clone, Default)]
struct RetryingProxy {
    first_copy: Arc<Notify>,
}

#[async_trait]
impl BackendHooks for RetryingProxy {
    async fn write(
        &self,
        session: &dyn Session,
        register: &KeyPath,
        write: RegisterWrite,
    ) -> Result<RegisterWriteOutcome, BackendError> {
        session.write(register, write.clone()).await?;
        self.first_copy.notify_one();
        sleep(secs(1)).await;
        session.write(register, write).await
    }
}

impl RetryingProxy {
    async fn connect(&self, service: &MemoryService) -> Coordinator {
        builder_for(HookedBackend::new(service.backend(), self.clone())).connect().await.unwrap()
    }

    /// Runs `event` between the two copies of the write that `call` sends.
    async fn interrupt<T>(&self, call: impl Future<Output = T>, event: impl Future) -> T {
        let between = async {
            self.first_copy.notified().await;
            event.await;
        };
        let (output, ()) = tokio::join!(timeout(secs(60), call), between);
        output.expect("the call keeps writing")
    }
}

#[tokio::test(start_paused = true)]
async fn a_repeated_increment_counts_once_despite_writes_in_between() {
    for others in 0..MARKS {
        let (service, [rival]) = setup().await;
        rival.counter("one").add(100).await.unwrap();
        let proxy = RetryingProxy::default();
        let counter = proxy.connect(&service).await.counter("one");

        let compete = async {
            for _ in 0..others {
                rival.counter("one").add(1000).await.unwrap();
            }
        };
        assert_eq!(proxy.interrupt(counter.add(1), compete).await.unwrap(), 101);
        assert_eq!(counter.read().await.unwrap(), 101 + 1000 * others);
    }
}

#[tokio::test(start_paused = true)]
async fn a_repeated_guarded_write_succeeds_if_the_lock_is_lost_in_between() {
    let (service, []) = setup().await;
    let proxy = RetryingProxy::default();
    let coordinator = proxy.connect(&service).await;
    let guard = coordinator.mutex("one").lock().await.unwrap();
    let register = coordinator.register("one");

    let remove_lock = async { service.remove_queue(&path("one")) };
    let version = proxy.interrupt(register.write_held(&guard, "value"), remove_lock).await.unwrap();

    assert_eq!(register.read().await.unwrap().unwrap().version, version);
}

#[tokio::test(start_paused = true)]
async fn a_refusal_that_cannot_be_checked_is_indeterminate() {
    let (service, [other]) = setup().await;
    other.counter("one").add(100).await.unwrap();
    let proxy = RetryingProxy::default();
    let counter = proxy.connect(&service).await.counter("one");

    let break_reads = async { inject(&service, Operation::Read, Fault::Refuse) };
    let error = proxy.interrupt(counter.add(1), break_reads).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Indeterminate);

    service.clear_on_call();
    assert_eq!(counter.read().await.unwrap(), 101);
}

/// The rival's writes also push every older id out of the header.
#[tokio::test(start_paused = true)]
async fn an_ordinary_conflict_costs_one_read_and_one_write() {
    let (service, [mine, rival]) = setup().await;
    rival.counter("one").add(100).await.unwrap();
    let calls = inject_for(&service, &mine, only_at(2, Fault::Delay(secs(1)), || {}));

    let compete = async {
        sleep(millis(500)).await;
        for _ in 0..2 * MARKS {
            rival.counter("one").add(1000).await.unwrap();
        }
    };
    let counter = mine.counter("one");
    let (sum, ()) = tokio::join!(counter.add(1), compete);

    assert_eq!(sum.unwrap(), 101 + 2000 * MARKS);
    assert_eq!(calls.load(SeqCst), 4);
}
