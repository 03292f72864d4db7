//! Backends that lack capabilities needed by registers.

use std::convert::Infallible;

use leasehold::memory::MemoryService;
use leasehold::{Coordinator, ErrorKind};
use leasehold_core::backend::LockBackend;
use leasehold_testkit::hooks::HookedBackend;

use super::TTL;
use crate::fixture::builder_for;

/// Work does not start if its completion could not be recorded.
#[tokio::test(start_paused = true)]
async fn missing_capability_is_reported_before_work_starts() {
    let service = MemoryService::with_tokio_time();
    let mut capabilities = service.backend().capabilities();
    capabilities.conditional_writes = false;
    let node =
        builder_for(HookedBackend::new(service.backend(), capabilities)).ttl(TTL).connect().await.unwrap();
    let guard = node.mutex("one").lock().await.unwrap();
    let run = async |node: &Coordinator, occurrence: &str| {
        let once = node.once("billing").occurrence(occurrence);
        let ran = once.run(|_held| async { Ok::<_, Infallible>("done".repeat(20)) }).await;
        ran.map(|ran| ran.unwrap().ran_here()).map_err(|error| error.kind())
    };
    let refused = node.register("one").write_held(&guard, "x").await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::Unsupported, "{refused}");
    assert_eq!(node.register("one").read().await.unwrap(), None);
    assert_eq!(run(&node, "1").await, Err(ErrorKind::Unsupported));
    let refused = node.double_barrier("one", 1).enter().await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::Unsupported, "{refused}");
}
