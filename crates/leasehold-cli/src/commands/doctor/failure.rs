//! A failed step of `leasehold doctor`, and how to fix it.

use std::error::Error as _;
use std::sync::Arc;

use leasehold::backend::{BackendError, Finding, Severity};
use leasehold::{Error, ErrorKind};

use crate::exit::{CliError, SOFTWARE};

/// A step that an application goes through when it uses a lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    /// Opening a session when no server has reported its version.
    Reach,
    Open,
    OpenSecond,
    Lock,
    List,
    Wait,
    Release,
    Handoff,
}

impl Step {
    /// Returns the check's name for the JSON output and a human-readable description of the action.
    fn check_and_action(self) -> (&'static str, &'static str) {
        match self {
            Step::Reach | Step::Open => ("reach", "open a session"),
            Step::OpenSecond => ("handoff", "open a second session"),
            Step::Lock => ("lock", "take a lock"),
            Step::List => ("list", "list the contenders of a lock"),
            Step::Wait => ("wait", "wait for a lock"),
            Step::Release => ("release", "release a lock"),
            Step::Handoff => ("handoff", "hand a lock to a waiter"),
        }
    }

    /// Creates a failure that has no underlying error.
    pub(super) fn problem(self, cause: &str, remedy: &str) -> Failure {
        let (check, action) = self.check_and_action();
        let finding = Finding::new(Severity::Problem, format!("cannot {action}: {cause}"), remedy);
        Failure { check, finding, status: SOFTWARE }
    }

    /// Creates a failure from the error that a call returned.
    pub(super) fn failed(self, error: Error) -> Failure {
        let error = underlying_refusal(error);
        let (cause, remedy) = cause_and_remedy(&error, self);
        let status = CliError::from(error.clone()).status;
        Failure { status, ..self.problem(cause, remedy) }
    }
}

/// A failed step.
pub(super) struct Failure {
    pub(super) check: &'static str,
    pub(super) finding: Finding,
    /// The exit status.
    pub(super) status: u8,
}

/// Returns the refusal that caused a timeout, or `error` if there was none. A refused release shows
/// up as a timeout because releases are retried after any error.
fn underlying_refusal(error: Error) -> Error {
    let cause = error.source().and_then(|source| source.downcast_ref::<BackendError>());
    let Some(cause) = cause else { return error };
    if error.loss_reason().is_some() || cause.is_transient() {
        return error;
    }

    let backend = error.backend().unwrap_or_default();
    Error::from_backend("doctor", Arc::new(cause.duplicate())).with_backend(backend)
}

/// Returns the cause and the backend's suggested fix, falling back to one based on the error kind.
pub(super) fn cause_and_remedy(error: &Error, step: Step) -> (&str, &str) {
    let detail = error.detail();
    if let Some(remedy) = error.remedy()
        && let Some(before_remedy) = detail.strip_suffix(remedy)
        && let Some(cause) = before_remedy.strip_suffix("; ")
    {
        return (cause, remedy);
    }

    let remedy = match error.kind() {
        // Every script reads, writes and publishes, so the step doesn't tell us which permission is
        // missing.
        ErrorKind::PermissionDenied if error.backend() == Some("redis") => redis_permissions_remedy(detail),
        kind => remedy_of(kind, step),
    };
    (detail, remedy)
}

fn redis_permissions_remedy(refusal: &str) -> &'static str {
    if refusal.contains("channel") {
        "let this user use the channels &{NAMESPACE}:*"
    } else if refusal.contains("key") {
        "let this user use the keys ~{NAMESPACE}:*"
    } else {
        "let this user run +@read +@write +@scripting +@pubsub +@connection -@dangerous +time +info; \
         ACL LOG shows which command was denied"
    }
}

/// Returns an empty string if there is no known fix.
fn remedy_of(kind: ErrorKind, step: Step) -> &'static str {
    use ErrorKind::{Indeterminate, PermissionDenied, Unavailable};
    match (kind, step) {
        (Unavailable, Step::Reach) => {
            "check that a majority of the servers are running, the port is correct and reachable from \
             here, and the URL matches the service's use of TLS"
        }
        (Unavailable | Indeterminate, Step::OpenSecond) => {
            "the first session was opened, so check the connection limit of the servers and of any proxy"
        }
        (Unavailable | Indeterminate, _) => {
            "a server is responding but did not complete the request in time; check for paused \
             writes, a slow disk, or a cluster without a majority"
        }
        (ErrorKind::Untrusted, _) => {
            "check the trusted authorities (tls_ca) and the server's certificate: its hosts, dates \
             and issuer, and whether it may be used as a server certificate"
        }
        (ErrorKind::Unauthenticated, _) => {
            "check the user, the password and the client certificate in the URL"
        }
        (PermissionDenied, Step::Lock) => "let this user create and write the locks of the namespace",
        (PermissionDenied, Step::List) => "let this user read the locks of the namespace",
        (PermissionDenied, Step::Wait | Step::Handoff) => {
            "let this user watch the locks of the namespace, and send and receive their notifications"
        }
        (PermissionDenied, Step::Release) => "let this user delete the locks of the namespace",
        (PermissionDenied, _) => "grant this user the missing permission for the whole namespace",
        (ErrorKind::TooLarge, _) => "raise the service's request size limit",
        (ErrorKind::Unsupported, _) => "enable the missing operation on the servers, or upgrade them",
        (ErrorKind::Lost, _) => {
            "use a longer TTL, let this user renew sessions, and keep other programs from deleting \
             data in the namespace"
        }
        (ErrorKind::InvalidConfig, _) => "correct the URL or the options",
        _ => "",
    }
}

/// Returns the fix for missing notifications.
pub(super) fn notification_remedy(backend: &str) -> &'static str {
    match backend {
        "redis" => {
            "make sure PUBLISH and SUBSCRIBE work: check rename-command, the user's channels, and any \
             proxy in front of the server"
        }
        "postgres" => {
            "make sure LISTEN and NOTIFY work: connect directly, or make the proxy forward \
             notifications immediately"
        }
        _ => {
            "make sure watches work: connect to the servers directly, or make the proxy forward their \
             events immediately"
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggested_fix_depends_on_the_error_kind_and_step() {
        assert!(remedy_of(ErrorKind::Unavailable, Step::Reach).contains("port"));
        assert!(!remedy_of(ErrorKind::Unavailable, Step::Open).contains("port"));
        assert!(remedy_of(ErrorKind::Unauthenticated, Step::Reach).contains("password"));
        assert!(!remedy_of(ErrorKind::PermissionDenied, Step::Release).contains("password"));
        assert!(remedy_of(ErrorKind::Untrusted, Step::Reach).contains("tls_ca"));
        assert_eq!(remedy_of(ErrorKind::Corrupt, Step::Lock), "", "the cause is unknown");
    }
}
