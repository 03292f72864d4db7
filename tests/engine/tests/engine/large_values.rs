//! A value that can't fit is rejected before it is encoded, so it never reaches the backend.

use std::future::pending;
use std::sync::atomic::Ordering;

use leasehold::admin::Recipe;
use leasehold::config::HolderInfo;
use leasehold::memory::{Fault, Operation};
use leasehold::{Bytes, Error, ErrorKind};

use crate::fixture::*;

/// Encoding would triple this size.
const HUGE_BYTES: usize = 200_000_000;

fn huge() -> Bytes {
    vec![0; HUGE_BYTES].into()
}

/// Checks the kind, and that the error has the value's size from before any encoding.
fn assert_too_large(error: Error) {
    assert_eq!(error.kind(), ErrorKind::TooLarge, "{error}");
    assert!(error.detail().contains("at least 200000"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn huge_value_is_rejected_when_joining_or_campaigning() {
    let (service, [coordinator]) = setup().await;
    let enqueues = inject(&service, Operation::Enqueue, Fault::None);
    let group = coordinator.group("one");
    let election = coordinator.election("one").value(huge());
    let partition = group.partition(["a"]).unwrap().value(huge());

    assert_too_large(group.join(huge()).await.unwrap_err());
    assert_too_large(group.join_persistent(huge()).await.unwrap_err());
    assert_too_large(election.campaign().await.unwrap_err());
    assert_too_large(election.lead(pending::<()>(), async |_| Ok(())).await.unwrap_err());
    assert_too_large(partition.run(pending::<()>(), async |_| Ok(())).await.unwrap_err());
    assert_eq!(enqueues.load(Ordering::SeqCst), 0);
}

#[tokio::test(start_paused = true)]
async fn huge_value_does_not_replace_a_published_one() {
    let (_service, [coordinator]) = setup().await;
    let member = coordinator.group("one").join("small").await.unwrap();
    let persistent = coordinator.group("two").join_persistent("small").await.unwrap();
    let leadership = coordinator.election("one").campaign().await.unwrap();

    assert_too_large(member.set_value(huge()).await.unwrap_err());
    assert_too_large(leadership.set_value(huge()).await.unwrap_err());
    persistent.set_value(huge());
    assert_too_large(persistent.ended().await);

    assert!(member.is_held() && leadership.is_held());
}

#[tokio::test(start_paused = true)]
async fn huge_purpose_is_rejected_and_named_as_the_cause() {
    let (service, []) = setup().await;
    let holder = HolderInfo::new("host", 1).with_purpose(" ".repeat(HUGE_BYTES));
    let coordinator = builder_for(service.backend()).holder(holder).connect().await.unwrap();

    let error = coordinator.mutex("one").lock().await.unwrap_err();

    assert!(error.detail().contains("purpose"), "{error}");
    assert_too_large(error);
}

#[tokio::test(start_paused = true)]
async fn huge_prefix_matches_no_name() {
    let (_service, [coordinator]) = setup().await;
    let _guard = coordinator.mutex(" ").lock().await.unwrap();

    let names = coordinator.admin().names(Recipe::Mutex, " ".repeat(HUGE_BYTES)).await;

    assert!(names.unwrap().is_empty());
}
