//! Cases for writes that a proxy delivers twice.

use std::time::Duration;

use async_trait::async_trait;
use leasehold_core::ErrorKind;
use leasehold_core::backend::{BackendError, KeyPath, RegisterWrite, RegisterWriteOutcome, Session};

use crate::fixture::Fixture;
use crate::hooks::{BackendHooks, HookedBackend};

/// Sends every write twice, and returns the second reply.
#[derive(Clone)]
struct RetryingProxy;

#[async_trait]
impl BackendHooks for RetryingProxy {
    async fn write(
        &self,
        session: &dyn Session,
        register: &KeyPath,
        write: RegisterWrite,
    ) -> Result<RegisterWriteOutcome, BackendError> {
        session.write(register, write.clone()).await?;
        session.write(register, write).await
    }
}

pub(super) async fn a_repeated_write_counts_once(fixture: Fixture) {
    let backend = HookedBackend::new(fixture.service.backend(), RetryingProxy);
    let coordinator = fixture.connect(fixture.builder_with(backend)).await;

    let counter = coordinator.counter("counter");
    assert_eq!(counter.add(1).await.expect("added"), 1);
    assert_eq!(counter.add(1).await.expect("added"), 2);
    counter.compare_and_set(2, 10).await.expect("set");
    assert_eq!(counter.read().await.expect("read"), 10);

    let latch = coordinator.latch("latch", 5);
    assert_eq!(latch.count_down().await.expect("counted down"), 4);
    assert_eq!(latch.count_down().await.expect("counted down"), 3);

    let register = coordinator.register("register");
    let first = register.compare_and_set(0, "first").await.expect("created");
    let second = register.compare_and_set(first, "second").await.expect("replaced");
    let guard = coordinator.mutex("mutex").lock().await.expect("locked");
    let third = register.compare_and_set_held(&guard, second, "third").await.expect("replaced");
    assert_eq!(register.read().await.expect("read").expect("a value").version, third);

    let updated = register.update_for(Duration::ZERO, |_| Some("fourth".into())).await.expect("updated");
    assert_eq!(updated.written(), register.read().await.expect("read"));
    let stale = register.compare_and_set(third, "stale").await.expect_err("the version differs");
    assert_eq!(stale.kind(), ErrorKind::Conflict);
}
