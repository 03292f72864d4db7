//! Diagnostic reports about the servers of a service.

use std::fmt;
use std::time::{Duration, SystemTime};

use crate::contract::backend_error::{BackendError, BackendErrorKind};

/// A diagnostic report about a server.
///
/// Reports are purely informational and never affect the library's behaviour.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ServerReport {
    /// The server's address, without secrets.
    pub endpoint: String,
    /// The server's version, such as `3.5.16`, if reported.
    pub version: Option<String>,
    /// The server's role, such as `leader`, if reported.
    pub role: Option<String>,
    /// The offset between the server's wall clock and the local one, if the server reported its
    /// time.
    pub clock_skew: Option<ClockSkew>,
    /// The findings, usually ordered from most to least severe.
    pub findings: Vec<Finding>,
}

impl ServerReport {
    /// Creates an empty report.
    pub fn new(endpoint: impl Into<String>) -> Self {
        Self { endpoint: endpoint.into(), version: None, role: None, clock_skew: None, findings: Vec::new() }
    }
}

/// The offset between a server's wall clock and the local one, measured with a single request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClockSkew {
    /// The clocks agree to within the request's round-trip time.
    InSync,
    /// The server's clock is at least this far ahead of the local clock.
    Ahead(Duration),
    /// The server's clock is at least this far behind the local clock.
    Behind(Duration),
}

impl ClockSkew {
    /// Compares a server's `time` with the local times at which the request was sent and answered.
    ///
    /// ```
    /// use std::time::{Duration, SystemTime};
    /// use leasehold_core::backend::ClockSkew;
    ///
    /// let at = |seconds| SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
    /// let skew = ClockSkew::measure(at(5), at(1), at(2));
    /// assert_eq!(skew, ClockSkew::Ahead(Duration::from_secs(3)));
    /// ```
    pub fn measure(time: SystemTime, sent_at: SystemTime, received_at: SystemTime) -> Self {
        // Only a server time outside the round trip proves a skew.
        if let Ok(ahead) = time.duration_since(received_at)
            && !ahead.is_zero()
        {
            return Self::Ahead(ahead);
        }
        if let Ok(behind) = sent_at.duration_since(time)
            && !behind.is_zero()
        {
            return Self::Behind(behind);
        }

        Self::InSync
    }
}

/// An issue found on a server, with a suggested fix.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Finding {
    /// The severity of the issue.
    pub severity: Severity,
    /// The description of the issue.
    pub description: String,
    /// The recommended action.
    pub remedy: String,
}

impl Finding {
    /// Creates a finding.
    pub fn new(severity: Severity, description: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { severity, description: description.into(), remedy: remedy.into() }
    }

    /// Creates a finding for a server that could not be queried. The finding includes a suggested
    /// fix.
    ///
    /// This method is part of the unstable [backend API](crate::backend#stability).
    pub fn from_error(error: BackendError) -> Self {
        let error = error.with_connect_remedy();
        if let Some(remedy) = error.remedy() {
            return Self::new(Severity::Problem, error.message(), remedy);
        }

        let remedy = match error.kind() {
            BackendErrorKind::Untrusted => {
                "check the trusted authorities (tls_ca) and this server's certificate: its host names, \
                 validity period and issuer, and whether it may be used as a server certificate"
            }
            BackendErrorKind::Unauthenticated | BackendErrorKind::PermissionDenied => {
                "check the user, password and client certificate in the URL, and the user's permissions"
            }
            BackendErrorKind::InvalidConfig => "check that the URL and this port agree on whether to use TLS",
            _ => {
                "check that this server is running and can reach a majority of its cluster, and that the \
                 port is correct, is reachable from here and matches the URL's TLS setting"
            }
        };
        Self::new(Severity::Problem, error.message(), remedy)
    }
}

/// The severity of a [`Finding`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Severity {
    /// Information only.
    Note,
    /// One of leasehold's guarantees is already broken or will be in the future.
    Warning,
    /// The server is not working, or its configuration is unusable.
    Problem,
}

impl fmt::Display for Severity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Severity::Note => "note",
            Severity::Warning => "warning",
            Severity::Problem => "problem",
        })
    }
}
