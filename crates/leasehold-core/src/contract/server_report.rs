//! What the servers behind a backend say of themselves, for people who look for what is wrong.

use std::fmt;
use std::time::Duration;

use crate::contract::backend_error::{BackendError, BackendErrorKind};

/// What one server says of itself. No decision of this library depends on it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ServerReport {
    /// Where it is, without secrets.
    pub endpoint: String,
    /// Its version, such as `3.5.16`, where it told.
    pub version: Option<String>,
    /// What it is among its kind, such as `leader`, where it told.
    pub role: Option<String>,
    /// How its wall clock stands to this machine's, where it told.
    pub clock_skew: Option<ClockSkew>,
    /// What deserves attention, the worst first as a rule.
    pub findings: Vec<Finding>,
}

impl ServerReport {
    /// Of a server that has told nothing yet.
    pub fn new(endpoint: impl Into<String>) -> Self {
        Self { endpoint: endpoint.into(), version: None, role: None, clock_skew: None, findings: Vec::new() }
    }
}

/// How a server's wall clock stands to this machine's, as far as a request can tell.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClockSkew {
    /// They agree within the time that the request took.
    InSync,
    /// The server's is ahead by this at least.
    Ahead(Duration),
    /// The server's is behind by this at least.
    Behind(Duration),
}

/// Something that deserves attention, and what helps.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Finding {
    /// How bad it is.
    pub severity: Severity,
    /// What was found.
    pub description: String,
    /// What helps.
    pub remedy: String,
}

impl Finding {
    /// From its parts.
    pub fn new(severity: Severity, description: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { severity, description: description.into(), remedy: remedy.into() }
    }

    /// That one server of several did not say what it is, and what helps against such an error.
    pub fn from_error(error: BackendError) -> Self {
        let error = error.with_connect_remedy();
        if let Some(remedy) = error.remedy() {
            return Self::new(Severity::Problem, error.message(), remedy);
        }
        let remedy = match error.kind() {
            BackendErrorKind::Untrusted => {
                "see the authorities that are trusted (tls_ca), and this server's certificate: its hosts, its dates, who signed it, and whether it may be used as a server certificate"
            }
            BackendErrorKind::Unauthenticated | BackendErrorKind::PermissionDenied => {
                "check the user, password and client certificate in the URL, and what this user may do"
            }
            BackendErrorKind::InvalidConfig => {
                "see whether that port of this server speaks TLS, as the URL says"
            }
            _ => {
                "see whether this server runs and reaches a majority of its cluster, whether this port is reached from here and is its port, and whether it uses TLS as the URL says"
            }
        };
        Self::new(Severity::Problem, error.message(), remedy)
    }
}

/// How bad something is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Severity {
    /// Good to know.
    Note,
    /// It takes away something that is promised elsewhere, or will do so one day.
    Warning,
    /// It does not work.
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
