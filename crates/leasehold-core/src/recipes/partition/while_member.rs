//! Ties the acquisition of an item to the membership that claimed it.
//!
//! An acquisition runs on the driver, which enqueues it again whenever its entry is removed. The
//! item's task cancels it by dropping its future, but can't do so while the application's runtime
//! is blocked. An evicted member would then go on to acquire items that it never works on.
//!
//! # Implementation
//!
//! 1. **The future is kept in a slot**, where the item's task polls it. When the membership is
//!    lost, a task on the driver drops it. The engine then withdraws the entry, or releases a grant
//!    that the item's task hasn't received yet.
//! 2. **The slot's mutex decides the race.** Either a poll returns the guard first, and the item is
//!    revoked like any other that is running, or the guard is never returned. A poll doesn't run
//!    the application's work, so blocked work can't hold the mutex.
//! 3. **An empty slot stays pending.** The [member](super::member) revokes every item after losing
//!    its membership, which wakes the item's task and drops this future.
//! 4. **Dropping this future drops the acquisition** and aborts the driver's task, which only has a
//!    weak reference to the slot.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio_util::task::AbortOnDropHandle;

use crate::client::held_guard::HeldGuard;
use crate::engine::Engine;
use crate::engine::held::Held;
use crate::error::Error;
use crate::util::sync::Mutex;

/// Waits for `acquisition`. If `membership` is lost first, cancels it and never completes.
pub(super) async fn while_member(
    engine: &Engine,
    membership: &Held,
    acquisition: BoxFuture<'static, Result<HeldGuard, Error>>,
) -> Result<HeldGuard, Error> {
    let slot = Arc::new(Mutex::new(Some(acquisition)));

    let lost = membership.lost();
    let weak_slot = Arc::downgrade(&slot);
    let _canceller = AbortOnDropHandle::new(engine.driver.spawn(async move {
        lost.await;
        if let Some(slot) = weak_slot.upgrade() {
            *slot.lock() = None;
        }
    }));

    poll_fn(|context| match &mut *slot.lock() {
        Some(acquisition) => acquisition.poll_unpin(context),
        None => Poll::Pending,
    })
    .await
}
