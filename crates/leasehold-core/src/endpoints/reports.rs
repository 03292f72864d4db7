//! Collects a report from every server behind the configured hosts.

use std::time::Duration;

use futures_util::future::{FutureExt, join_all};
use tokio::time::timeout;

use super::{Endpoint, Endpoints, Table, unresolved};
use crate::contract::server_report::{Finding, ServerReport};

impl Endpoints {
    /// Calls `report` for each endpoint and collects the results.
    ///
    /// Use this to implement [`server_reports`](crate::backend::LockBackend::server_reports). If a
    /// host name still hasn't resolved to an address after `limit`, the list includes a report
    /// describing the problem.
    ///
    /// A host name often has both IPv4 and IPv6 addresses even though the server listens on only
    /// one of them. If a host reports its server version over IPv4 but not over IPv6, its IPv6
    /// addresses are left out of the results, and vice versa.
    ///
    /// # Panics
    /// Panics if polled outside of a Tokio runtime.
    ///
    /// # Cancel safety
    /// Dropping the future cancels any `report` calls in progress.
    pub async fn reports<F>(&self, limit: Duration, report: impl Fn(Endpoint) -> F) -> Vec<ServerReport>
    where
        F: Future<Output = ServerReport>,
    {
        self.start_lookups();
        let _ = timeout(limit, self.table.subscribe().wait_for(Table::is_settled).map(drop)).await;

        let mut endpoints = self.known();
        endpoints.sort_by_key(|endpoint| self.hosts.iter().position(|host| *host == endpoint.host));
        let reports = join_all(endpoints.iter().cloned().map(report)).await;

        let answers = |like: &Endpoint, is_ipv4: bool| {
            endpoints.iter().zip(&reports).any(|(endpoint, report)| {
                endpoint.host == like.host
                    && endpoint.address.is_ipv4() == is_ipv4
                    && report.version.is_some()
            })
        };
        let is_used = |endpoint: &Endpoint| {
            let is_ipv4 = endpoint.address.is_ipv4();
            answers(endpoint, is_ipv4) || !answers(endpoint, !is_ipv4)
        };
        let used = endpoints.iter().zip(&reports).filter(|(endpoint, _)| is_used(endpoint));
        let mut all: Vec<_> = used.map(|(_, report)| report.clone()).collect();

        for (host, row) in self.hosts.iter().zip(&self.table.borrow().rows) {
            if row.addresses.is_empty() {
                let error = unresolved(host, row.failure.as_deref());
                let mut report = ServerReport::new(host.to_string());
                report.findings.push(Finding::from_error(error));
                all.push(report);
            }
        }

        all
    }
}
