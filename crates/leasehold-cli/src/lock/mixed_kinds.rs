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
//! 4. On Kubernetes, a dead holder only expires once some process has watched it for a TTL. If
//!    every command refused at once, none would, so the check waits for an overdue holder.
//! 5. The check creates no entry, so it can be dropped at any time. The caller must release its
//!    lock unless the check passes.
//! 6. The check is part of the acquisition, so it keeps trying during an outage for as long as the
//!    command would have waited, provided that it still has its lock.

use std::time::Duration;

use leasehold::Error;
use leasehold::admin::{Admin, ContenderInfo, Recipe};
use leasehold::config::DEFAULT_TIMEOUT;
use leasehold_core::backend::quoted;
use tokio::time::{Instant, sleep};

use crate::blocker::holders_text;
use crate::exit::{CliError, NOT_OBTAINED};
use crate::lock::request::LockRequest;
use crate::lock::service::Service;
use crate::lock::target::LockTarget;

/// How often to check for a pending expiry. The check doesn't send a request.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_millis(50);

const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Fails if the target is held as the other kind of lock, or if the service can't tell. The lock of
/// `request` must already be held. An outage only fails the check once `keeps_trying` returns
/// `false`.
pub(crate) async fn check(
    service: &Service,
    lock_target: &LockTarget,
    request: &LockRequest,
    keeps_trying: impl Fn() -> bool,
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

    let admin = coordinator.admin();
    let read = async || loop {
        match read_holders(&admin, other, name).await {
            Err(error) if error.is_retryable() && keeps_trying() => sleep(RETRY_DELAY).await,
            holders => return holders,
        }
    };

    let mut holders = read().await?;
    if !holders.is_empty()
        && let Some(due_in) = admin.pending_expiry(other, name).await?
    {
        wait_for_expiry(&admin, other, name, due_in).await?;
        holders = read().await?;
    }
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

async fn read_holders(admin: &Admin, recipe: Recipe, name: &str) -> Result<Vec<ContenderInfo>, Error> {
    let mut contenders = admin.contenders(recipe, name).await?;
    contenders.retain(|contender| contender.holds() && !contender.is_of_enclosing_command());
    Ok(contenders)
}

/// Waits until the holders that look dead have been removed or have renewed their sessions.
async fn wait_for_expiry(admin: &Admin, recipe: Recipe, name: &str, due_in: Duration) -> Result<(), Error> {
    let begun = Instant::now();
    while begun.elapsed() < due_in.saturating_add(DEFAULT_TIMEOUT) {
        sleep(EXPIRY_CHECK_INTERVAL).await;

        let pending = admin.pending_expiry(recipe, name).await?;
        if pending.is_none() {
            break;
        }
    }
    Ok(())
}
