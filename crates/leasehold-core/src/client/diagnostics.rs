//! Diagnostic queries to the servers.

use crate::client::coordinator::Coordinator;
use crate::contract::server_report::ServerReport;
use crate::error::{Error, ErrorKind};

impl Coordinator {
    /// Queries the servers for diagnostic reports, within the request timeout.
    ///
    /// An unresponsive server gets a report with a finding. The list is empty if the backend has no
    /// diagnostics.
    ///
    /// # Errors
    /// [`ErrorKind::Unavailable`] if no server could be queried. [`ErrorKind::PermissionDenied`] or
    /// similar if the service refuses. [`ErrorKind::Closed`] if the coordinator is shut down.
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
}
