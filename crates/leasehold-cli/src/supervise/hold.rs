//! A held lock, as the supervisor sees it.

use std::path::PathBuf;
use std::time::Duration;

use futures_util::future::BoxFuture;
use leasehold::{Error, FencingToken, Loss};
use leasehold_core::backend::Liveness;
use tokio::sync::watch;

/// The lock under which a job runs.
pub(crate) trait Hold {
    /// Returns `None` if the lock has no fencing token.
    fn fencing_token(&self) -> Option<FencingToken>;

    fn is_held(&self) -> bool;

    /// Subscribes to the state of the lock's session, which has the local deadline.
    fn liveness(&self) -> watch::Receiver<Liveness>;

    /// Waits until the lock is no longer held.
    fn lost(&self) -> BoxFuture<'static, Loss>;

    /// Returns the same as [`leasehold::Held::impending_loss`].
    fn impending_loss(&self) -> Option<Loss>;

    /// Returns the lock file in the URL's `recovery_dir`, if any.
    fn recovery_file(&self) -> Option<PathBuf>;

    /// Waits like [`leasehold::Held::expiring`].
    fn expiring(&self, margin: Duration) -> BoxFuture<'static, ()>;

    /// Waits for a release request, and returns the requester's name.
    fn asked_to_release(&self) -> BoxFuture<'static, String>;

    async fn release(self) -> Result<(), Error>;
}
