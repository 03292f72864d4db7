//! Diagnostic queries to the servers.

use crate::client::coordinator::Coordinator;
use crate::contract::server_report::{Finding, ServerReport};
use crate::error::{Error, ErrorKind};

impl Coordinator {
    /// Queries the servers for diagnostic reports, waiting no longer than the request timeout.
    ///
    /// If a server doesn't respond, the returned list still includes a report describing the
    /// problem. The list is empty if the backend doesn't provide diagnostics.
    ///
    /// # Errors
    /// - [`ErrorKind::Unavailable`] if none of the servers could be queried.
    /// - [`ErrorKind::PermissionDenied`] or a similar error if the service rejects the query.
    /// - [`ErrorKind::Closed`] if the coordinator has been shut down.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn server_reports(&self) -> Result<Vec<ServerReport>, Error> {
        if self.engine().draining.is_cancelled() {
            let error = Error::new(ErrorKind::Closed, "server_reports", "the coordinator is shut down");
            return Err(error.with_backend(self.backend_name()));
        }

        self.to_builder().server_reports().await
    }

    /// Waits until the session has finished checking the setup, and returns its warnings. Returns
    /// `None` if the session ends first. For `leasehold doctor`.
    #[doc(hidden)]
    pub async fn checked_setup_warnings(&self) -> Option<Vec<Finding>> {
        let live = self.engine().live_session().await.ok()?;
        let ended = live.liveness().cancellation_token();
        ended.run_until_cancelled(live.session.wait_setup_checked()).await?;

        let Some(warnings) = live.session.warnings() else { return Some(Vec::new()) };
        Some(warnings.borrow().clone())
    }
}
