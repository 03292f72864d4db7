//! Keeps a name from being held as a plain lock and as a read/write lock at the same time.
//!
//! The two are separate locks, whereas `flock` and `flock --shared` exclude each other.
//!
//! # Implementation
//!
//! 1. A command acquires its own lock first, and then reads the other kind's queue. The read
//!    reflects everything that preceded the grant, so of two commands that hold different kinds, at
//!    least one sees the other. Both may refuse.
//! 2. Only holders count. A waiter makes the same check once it is granted the lock.
//! 3. An enclosing `leasehold run` doesn't count either, so a job can take both locks.
//! 4. The check changes nothing, so it can be dropped at any time. The caller must release its lock
//!    unless the check passes.

use leasehold::admin::Recipe;
use leasehold_core::backend::quoted;

use crate::blocker::holders_text;
use crate::exit::{CliError, NOT_OBTAINED};
use crate::lock::request::LockRequest;
use crate::lock::service::Service;
use crate::lock::target::LockTarget;

/// Fails if the target is held as the other kind of lock, or if the service can't tell. The lock of
/// `request` must already be held.
pub(crate) async fn check(
    service: &Service,
    lock_target: &LockTarget,
    request: &LockRequest,
) -> Result<(), CliError> {
    let coordinator = match service {
        Service::Queues(coordinator) => coordinator,
        #[cfg(feature = "redis")]
        Service::SingleKey(_) => return Ok(()),
    };
    // At another client's path, that client's rules apply.
    let Some(name) = lock_target.name() else { return Ok(()) };

    let (other, description) = match request {
        LockRequest::Mutex => (Recipe::RwLock, "with --shared or --exclusive"),
        LockRequest::Shared | LockRequest::Exclusive => (Recipe::Mutex, "as a plain lock"),
        LockRequest::Permits { .. } | LockRequest::Leadership { .. } => return Ok(()),
    };

    let mut holders = coordinator.admin().contenders(other, name).await?;
    holders.retain(|contender| contender.holds() && !contender.is_of_enclosing_command());
    if holders.is_empty() {
        return Ok(());
    }

    // This isn't a usage error, because the holder may be dead and about to expire.
    let holders = holders_text(&holders);
    let message = format!(
        "{} is in use {description}{holders}; plain and read/write locks don't exclude each \
         other, so give every command that uses this name either --shared or --exclusive",
        quoted(name)
    );
    Err(CliError::new(NOT_OBTAINED, message))
}
