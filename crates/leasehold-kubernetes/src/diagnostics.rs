//! The report for `leasehold doctor`.

use futures_util::future::join_all;
use leasehold_core::backend::{BackendError, BackendErrorKind, Finding, ServerReport, Severity};

use crate::connection::{Api, VERBS};
use crate::layout::SELECT_FOREIGN;

const OLDEST_TESTED_MINOR: u32 = 29;

pub(crate) async fn report(api: &Api) -> ServerReport {
    let call = api.internal_call("check");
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

    let probes = join_all(VERBS.map(|verb| call.probe(verb))).await;
    for (verb, probe) in VERBS.into_iter().zip(probes) {
        if let Err(error) = probe {
            report.findings.push(failed_probe(verb, error));
        }
    }

    let minor = report.version.as_deref().and_then(minor_of);
    if minor.is_some_and(|minor| minor < OLDEST_TESTED_MINOR) {
        let remedy = format!("use Kubernetes 1.{OLDEST_TESTED_MINOR} or later");
        report.findings.push(Finding::new(Severity::Warning, "this version is not tested", remedy));
    }

    let foreign = call.list(SELECT_FOREIGN, 1, "").await;
    if foreign.is_ok_and(|listing| !listing.objects.is_empty()) {
        let what = "the permissions on leases also cover other applications' Leases in this namespace";
        let remedy = "prefer a separate namespace, but stop all processes before you move them, because \
                      locks and completed jobs don't carry over";
        report.findings.push(Finding::new(Severity::Note, what, remedy));
    }

    report
}

fn failed_probe(verb: &str, error: BackendError) -> Finding {
    let lacks_right =
        error.kind() == BackendErrorKind::PermissionDenied && error.message().contains(" cannot ");
    if !lacks_right {
        return Finding::from_error(error);
    }

    let remedy = format!("add the {verb} verb to the user's Role for leases in coordination.k8s.io");
    let cause = error.message().rsplit("forbidden: ").next().unwrap_or_default();
    Finding::new(Severity::Problem, format!("missing permission to {verb} Leases: {cause}"), remedy)
}

fn minor_of(version: &str) -> Option<u32> {
    let minor = version.strip_prefix("1.")?.split('.').next()?;
    minor.parse().ok()
}
