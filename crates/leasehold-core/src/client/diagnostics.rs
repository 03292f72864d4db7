//! Diagnostic queries to the servers.

use std::sync::Arc;

use crate::client::coordinator::Coordinator;
use crate::client::requests::AbortOnDrop;
use crate::contract::server_report::ServerReport;
use crate::contract::session_deadline::LossReason;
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
        const OPERATION: &str = "server_reports";
        let engine = self.engine();
        let error =
            |kind, detail: &str| Err(Error::new(kind, OPERATION, detail).with_backend(engine.backend_name));
        if engine.draining.is_cancelled() {
            return error(ErrorKind::Closed, "the coordinator is shut down");
        }
        let (backend, limit) = (engine.backend.clone(), engine.request_timeout);
        let asking = engine.driver.spawn(async move { backend.server_reports(limit).await });
        match AbortOnDrop(asking).await {
            Some(Ok(reports)) => Ok(reports),
            Some(Err(failed)) => {
                Err(Error::from_backend(OPERATION, Arc::new(failed)).with_backend(engine.backend_name))
            }
            None => error(ErrorKind::DriverGone, &LossReason::DriverGone.to_string()),
        }
    }
}
