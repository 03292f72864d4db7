//! Classification of errors by whether the request may have been applied.
//!
//! An error reply normally means a rollback. A sent request without a reply may have been applied.
//! This module does not retry. [`ErrorClass::breaks_connection`] decides whether a connection is
//! reused.

pub(crate) use leasehold_core::backend::Idempotency;
use leasehold_core::backend::{BackendError, BackendErrorKind};
use tokio_postgres::Error;

/// The state of a request after an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ErrorClass {
    /// The server refused the request.
    Refused(BackendErrorKind),
    /// The server refused the request, but a new connection may reach a suitable server.
    RefusedNeedsReconnect(BackendErrorKind),
    /// The request may have been applied.
    Unanswered,
}

impl ErrorClass {
    /// Classifies an error on an established connection.
    pub(crate) fn of(error: &Error) -> Self {
        match error.as_db_error() {
            Some(answer) => Self::of_sqlstate(answer.code().code()),
            None => ErrorClass::Unanswered,
        }
    }

    fn of_sqlstate(state: &str) -> Self {
        use BackendErrorKind as Kind;
        match state {
            // The server is not ready, or has too many connections.
            "57P03" | "53300" => ErrorClass::RefusedNeedsReconnect(Kind::Unavailable),
            "28000" | "28P01" => ErrorClass::RefusedNeedsReconnect(Kind::Unauthenticated),
            // The database is missing; the layout is missing.
            "3D000" | "57P04" => ErrorClass::RefusedNeedsReconnect(Kind::InvalidConfig),
            "3F000" | "42P01" | "42883" => ErrorClass::Refused(Kind::InvalidConfig),
            "42501" => ErrorClass::Refused(Kind::PermissionDenied),
            // A server may report its shutdown after the commit.
            "40003" | "57P01" | "57P02" => ErrorClass::Unanswered,
            "40001" | "40P01" | "55P03" | "57014" | "54000" => ErrorClass::Refused(Kind::Unavailable),
            // A standby: a former or future primary.
            "25006" => ErrorClass::RefusedNeedsReconnect(Kind::Unavailable),
            // A connection pooler, or another service with the same protocol.
            "26000" | "42P05" | "0A000" => ErrorClass::RefusedNeedsReconnect(Kind::Unsupported),
            _ => match state.get(..2) {
                Some("53" | "58") => ErrorClass::Refused(Kind::Unavailable),
                Some("22" | "23" | "42") => ErrorClass::Refused(Kind::Corrupt),
                // Class 08 and unlisted states: the outcome is unknown.
                _ => ErrorClass::Unanswered,
            },
        }
    }

    /// Returns `true` if the connection must not be used again.
    pub(crate) fn breaks_connection(self) -> bool {
        matches!(self, ErrorClass::Unanswered | ErrorClass::RefusedNeedsReconnect(_))
    }

    fn kind(self, idempotency: Idempotency) -> BackendErrorKind {
        match self {
            ErrorClass::Refused(kind) | ErrorClass::RefusedNeedsReconnect(kind) => kind,
            ErrorClass::Unanswered => idempotency.no_response_kind(),
        }
    }
}

/// Converts the client error of the operation `what`.
pub(crate) fn backend_error(
    what: &str,
    endpoint: &str,
    error: Error,
    idempotency: Idempotency,
) -> BackendError {
    let kind = ErrorClass::of(&error).kind(idempotency);
    let hint = match kind {
        BackendErrorKind::InvalidConfig => "; create the database, and the layout in it (layout.sql)",
        BackendErrorKind::Unsupported => "; check for a connection pooler in transaction mode",
        _ => "",
    };
    let message = format!("{what}: PostgreSQL at {endpoint}: {}{hint}", detail(&error));
    let remedy = match error.code().map(|state| state.code()) {
        Some("53100") => "free space on the server's disk",
        Some("53300") => {
            "raise max_connections or the CONNECTION LIMIT, or close connections of other programs"
        }
        _ => "",
    };
    BackendError::new(kind, message).with_remedy(kind, remedy).with_source(error)
}

/// Converts an error while connecting. No request was sent.
pub(crate) fn dial_error(what: &str, endpoint: &str, error: Error) -> BackendError {
    if error.as_db_error().is_some() {
        return backend_error(what, endpoint, error, Idempotency::ReadOnly);
    }
    let description = detail(&error);
    let kind = if description.contains("password") || description.contains("authentication") {
        BackendErrorKind::Unauthenticated
    } else if description.contains("invalid configuration") {
        BackendErrorKind::InvalidConfig
    } else {
        BackendErrorKind::Unavailable
    };
    let remedy = match description.contains("does not allow writes") {
        true => "name the primary in the URL, and leave default_transaction_read_only off",
        false => "",
    };
    let message = format!("{what}: PostgreSQL at {endpoint}: {description}");
    BackendError::new(kind, message).with_remedy(kind, remedy).with_source(error)
}

/// Returns the server's or client's message.
fn detail(error: &Error) -> String {
    match (error.as_db_error(), std::error::Error::source(error)) {
        (Some(answer), _) => format!("{} (SQLSTATE {})", answer.message(), answer.code().code()),
        (None, Some(source)) => format!("{error}: {source}"),
        (None, None) => error.to_string(),
    }
}

/// Returns the error for a reply that does not match the layout.
pub(crate) fn corrupt(what: &str) -> BackendError {
    let message = format!("{what}: PostgreSQL's answer is not of the expected form");
    BackendError::new(BackendErrorKind::Corrupt, message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use BackendErrorKind as Kind;

    #[test]
    fn every_state_has_its_kind() {
        // States | kind for a write | kind for a read | whether the connection is discarded.
        let table: &[(&[&str], Kind, Kind, bool)] = &[
            (&["57P03", "53300"], Kind::Unavailable, Kind::Unavailable, true),
            (&["28000", "28P01"], Kind::Unauthenticated, Kind::Unauthenticated, true),
            (&["3D000", "57P04"], Kind::InvalidConfig, Kind::InvalidConfig, true),
            (&["3F000", "42P01", "42883"], Kind::InvalidConfig, Kind::InvalidConfig, false),
            (&["42501"], Kind::PermissionDenied, Kind::PermissionDenied, false),
            (
                &["08000", "08006", "08P01", "40003", "57P01", "57P02"],
                Kind::Indeterminate,
                Kind::Unavailable,
                true,
            ),
            (&["40001", "40P01", "55P03", "57014", "54000"], Kind::Unavailable, Kind::Unavailable, false),
            (&["53000", "53200", "53400", "58000", "58030"], Kind::Unavailable, Kind::Unavailable, false),
            (&["53100"], Kind::Unavailable, Kind::Unavailable, false),
            (&["25006"], Kind::Unavailable, Kind::Unavailable, true),
            (&["26000", "42P05", "0A000"], Kind::Unsupported, Kind::Unsupported, true),
            (&["22001", "23505", "42703", "42P13"], Kind::Corrupt, Kind::Corrupt, false),
            (&["XX000", "P0001", "99999", ""], Kind::Indeterminate, Kind::Unavailable, true),
        ];
        for (states, write, read, breaks) in table {
            for state in *states {
                let class = ErrorClass::of_sqlstate(state);
                assert_eq!(class.kind(Idempotency::AtMostOnce), *write, "write: {state}");
                assert_eq!(class.kind(Idempotency::ReadOnly), *read, "read: {state}");
                assert_eq!(class.breaks_connection(), *breaks, "{state}");
            }
        }
    }
}
