//! What a waiter does with a grant that the backend has yet to confirm, and with a misleading view.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU32};

use leasehold::memory::{Fault, MemoryService, Operation};
use leasehold::{CancellationToken, Coordinator, ErrorKind};
use leasehold_core::backend::*;
use leasehold_testkit::hooks::{BackendHooks, HookedBackend};
use leasehold_testkit::queue_hooks::{HookedQueue, QueueHooks};
use tokio::time::{sleep, timeout};

use crate::fixture::*;

#[tokio::test(start_paused = true)]
async fn a_handoff_waits_for_the_backend_to_confirm_it() {
    let (service, [holder]) = setup().await;
    let guard = holder.mutex("one").lock().await.unwrap();
    let script = Script::default();
    let mutex = script.connect(&service).await.mutex("one");
    let mut waiting = Box::pin(mutex.lock());
    assert!(timeout(secs(1), &mut waiting).await.is_err());

    guard.release().await.unwrap();
    assert!(timeout(secs(1), &mut waiting).await.is_err(), "granted without a confirmation");

    script.may_confirm.cancel();
    assert!(timeout(TICK, waiting).await.unwrap().is_ok());
}

#[tokio::test(start_paused = true)]
async fn a_timeout_during_a_handoff_is_only_an_outage_if_the_confirmation_is_slow() {
    for (held_for, expected) in [(millis(4_990), ErrorKind::Busy), (secs(1), ErrorKind::Unavailable)] {
        let (service, [holder]) = setup().await;
        let guard = holder.mutex("one").lock().await.unwrap();
        let mutex = Script::default().connect(&service).await.mutex("one");

        // An error that the waiter has recovered from is not the cause of its timeout.
        inject_once(&service, Operation::Enqueue, Fault::Refuse);

        let release = async {
            sleep(held_for).await;
            guard.release().await.unwrap();
        };
        let (outcome, ()) = tokio::join!(mutex.try_lock_for(secs(5)), release);

        assert_eq!(outcome.unwrap_err().kind(), expected, "held for {held_for:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_semaphore_waiter_reloads_a_view_that_woke_it_for_nothing() {
    let (service, [holder]) = setup().await;
    let permit = holder.semaphore("one", 1).acquire().await.unwrap();
    let script = Script::default();
    script.may_confirm.cancel();
    script.hides_holder.store(true, SeqCst);
    let semaphore = script.connect(&service).await.semaphore("one", 1);

    let mut waiting = Box::pin(semaphore.acquire());
    assert!(timeout(millis(500), &mut waiting).await.is_err());
    assert_eq!(script.misleading_views.load(SeqCst), 1);

    permit.release().await.unwrap();
    assert!(timeout(TICK, waiting).await.unwrap().is_ok());
}

/// Controls the queues of a coordinator.
#[derive(Clone, Default)]
struct Script {
    /// Until this is cancelled, no grant is confirmed.
    may_confirm: CancellationToken,
    /// Removes the first entry from the observed view, until the view is reloaded.
    hides_holder: Arc<AtomicBool>,
    misleading_views: Arc<AtomicU32>,
}

impl Script {
    async fn connect(&self, service: &MemoryService) -> Coordinator {
        builder_for(HookedBackend::new(service.backend(), self.clone())).connect().await.unwrap()
    }
}

impl BackendHooks for Script {
    fn queue(&self, session: &Arc<dyn Session>, path: &KeyPath) -> Arc<dyn Queue> {
        Arc::new(HookedQueue { inner: session.queue(path), hooks: self.clone() })
    }
}

#[async_trait]
impl QueueHooks for Script {
    fn confirm_grant<'a>(
        &'a self,
        inner: &'a dyn Queue,
        _attempt: AttemptId,
    ) -> Option<GrantConfirmation<'a>> {
        Some(Box::pin(async {
            self.may_confirm.cancelled().await;
            all_contenders(inner).await
        }))
    }

    async fn view(
        &self,
        inner: &dyn Queue,
        scope: QueueScope,
        visit: VisitContenders<'_>,
    ) -> Result<(), BackendError> {
        if !matches!(scope, QueueScope::Observed) || !self.hides_holder.load(SeqCst) {
            return inner.view(scope, visit).await;
        }

        // Let time pass, so that a waiter that spins fails the test instead of hanging it.
        sleep(millis(10)).await;
        self.misleading_views.fetch_add(1, SeqCst);

        let mut contenders = all_contenders(inner).await?;
        contenders.remove(contenders.first().unwrap().attempt);
        visit(&contenders);
        Ok(())
    }

    async fn reload(&self, inner: &dyn Queue) {
        self.hides_holder.store(false, SeqCst);
        inner.reload().await;
    }
}

async fn all_contenders(queue: &dyn Queue) -> Result<Contenders, BackendError> {
    let mut found = Contenders::default();
    queue.view(QueueScope::Whole, &mut |contenders| found = contenders.clone()).await?;
    Ok(found)
}
