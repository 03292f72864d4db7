//! The report for `leasehold doctor`.

use futures_util::future::join_all;
use leasehold_core::backend::{BackendErrorKind, Finding, ServerReport, Severity};

use crate::connection::{Api, VERBS};
use crate::layout::SELECT_FOREIGN;

const OLDEST_TESTED_MINOR: u32 = 29;

pub(crate) async fn report(api: &Api) -> ServerReport {
    let call = api.upkeep("check");
    let version = call.version().await;
    let mut report = ServerReport::new(api.server());
    match version {
        Ok(version) => {
            report.version = version["gitVersion"].as_str().map(|text| text.trim_start_matches('v').into())
        }
        Err(error) => {
            report.findings.push(Finding::from_error(error));
            return report;
        }
    }
    for (verb, tried) in VERBS.into_iter().zip(join_all(VERBS.map(|verb| call.probe(verb))).await) {
        report.findings.extend(tried.err().map(|error| {
            if error.kind() != BackendErrorKind::PermissionDenied || !error.message().contains(" cannot ") {
                return Finding::from_error(error);
            }
            let remedy = format!("add the verb {verb} to the user's Role for leases in coordination.k8s.io");
            let cause = error.message().rsplit("forbidden: ").next().unwrap_or_default();
            Finding::new(Severity::Problem, format!("the right to {verb} is missing: {cause}"), remedy)
        }));
    }
    let minor = report
        .version
        .as_ref()
        .and_then(|version| version.strip_prefix("1.")?.split('.').next()?.parse().ok());
    if minor.is_some_and(|minor: u32| minor < OLDEST_TESTED_MINOR) {
        let remedy = format!("use Kubernetes 1.{OLDEST_TESTED_MINOR} or later");
        report.findings.push(Finding::new(Severity::Warning, "this version is not tested", remedy));
    }
    if call.list(SELECT_FOREIGN, 1, "").await.is_ok_and(|listing| !listing.objects.is_empty()) {
        let what = "the rights on leases also cover the foreign Leases in this namespace";
        report.findings.push(Finding::new(Severity::Note, what, "prefer a separate namespace for the locks"));
    }
    report
}
