//! Classification of errors by whether the request may have been applied.
//!
//! An error reply normally means that the request was rolled back, whereas a request that was sent
//! but never answered may have been applied. This module does not retry.
//! [`ErrorClass::breaks_connection`] decides whether a connection is reused.

use std::fmt::Display;
use std::io;

pub(crate) use leasehold_core::backend::Idempotency;
use leasehold_core::backend::{BackendError, BackendErrorKind};
use tokio_postgres::Error;

const NOT_POSTGRES: &str = "check that PostgreSQL is listening on this port and can accept more connections";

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
            // The database (first arm) or the layout (second arm) is missing.
            "3D000" | "57P04" => ErrorClass::RefusedNeedsReconnect(Kind::InvalidConfig),
            "3F000" | "42P01" | "42883" => ErrorClass::Refused(Kind::InvalidConfig),
            "42501" | "LH005" => ErrorClass::Refused(Kind::PermissionDenied),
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

/// Converts a client error from the operation named `what`.
pub(crate) fn backend_error(
    what: &str,
    endpoint: &str,
    error: Error,
    idempotency: Idempotency,
) -> BackendError {
    let kind = ErrorClass::of(&error).kind(idempotency);
    let remedy = error.code().map_or("", |state| remedy(state.code()));
    error_with_context(kind, what, endpoint, error).with_remedy(kind, remedy)
}

fn remedy(state: &str) -> &'static str {
    match state {
        "3D000" | "57P04" => {
            "create the database with `createdb`, or correct the first segment of the URL's path"
        }
        "3F000" | "42P01" | "42883" => "run the SQL that `leasehold schema` prints in this database",
        "42501" => "have the schema's owner run the output of `leasehold schema --grant ROLE`",
        "LH005" => {
            "connect as that role or one of its members; neither SET ROLE nor changing the owner \
             removes its code"
        }
        "25006" => "point the URL at the primary, and leave default_transaction_read_only off",
        "53100" => "free up space on the server's disk",
        "53300" => "raise max_connections or the CONNECTION LIMIT, or close other programs' connections",
        _ => "",
    }
}

/// Converts an error that occurred during authentication. No request was sent.
pub(crate) fn dial_error(what: &str, server: impl Display, error: Error) -> BackendError {
    use BackendErrorKind as Kind;

    let description = detail(&error);
    let says = |words: &[&str]| words.iter().any(|words| description.contains(words));

    // The client's own errors can only be told apart by their text. PgBouncer reports all refusals
    // as 08P01.
    let (kind, remedy) = match error.code().map(|state| state.code()) {
        Some("42501") => (Kind::PermissionDenied, "run GRANT CONNECT ON DATABASE for this user"),
        Some(state) if state != "08P01" => {
            (ErrorClass::of(&error).kind(Idempotency::ReadOnly), remedy(state))
        }
        _ if says(&["no such database"]) => (
            Kind::InvalidConfig,
            "add the database to the pooler, or correct the first segment of the URL's path",
        ),
        _ if says(&["no more connections"]) => (Kind::Unavailable, "raise the pooler's max_client_conn"),
        _ if says(&["channel binding"]) => {
            (Kind::Unauthenticated, "channel_binding=require needs TLS and scram-sha-256 authentication")
        }
        _ if says(&["password missing"]) => (
            Kind::Unauthenticated,
            "set the password in the URL, in PGPASSWORD, or with the password_file option",
        ),
        _ if says(&["SSL required"]) => (Kind::Unauthenticated, "connect with TLS: set sslmode"),
        _ if says(&["password", "authentication", "no such user", "login rejected"]) => {
            (Kind::Unauthenticated, "")
        }
        _ if says(&["invalid configuration", "error encoding"]) => (Kind::InvalidConfig, ""),
        None => (Kind::Unavailable, NOT_POSTGRES),
        Some(_) => (Kind::Unavailable, ""),
    };

    error_with_context(kind, what, server, error).with_remedy(kind, remedy)
}

/// Converts a socket error that occurred before authentication.
pub(crate) fn socket_error(what: &str, server: impl Display, error: io::Error) -> BackendError {
    let kind = BackendErrorKind::Unavailable;
    let remedy = match error.kind() {
        io::ErrorKind::NotFound => {
            "check that the server is running and that its unix_socket_directories and port match"
        }
        io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset => {
            NOT_POSTGRES
        }
        _ => "",
    };

    let message = format!("{what}: PostgreSQL at {server}: {error}");
    BackendError::new(kind, message).with_remedy(kind, remedy).with_source(error)
}

pub(crate) fn invalid_config(message: impl Into<String>) -> BackendError {
    BackendError::new(BackendErrorKind::InvalidConfig, message)
}

fn error_with_context(
    kind: BackendErrorKind,
    what: &str,
    server: impl Display,
    error: Error,
) -> BackendError {
    BackendError::new(kind, format!("{what}: PostgreSQL at {server}: {}", detail(&error))).with_source(error)
}

/// Returns the server's or client's message.
fn detail(error: &Error) -> String {
    if let Some(answer) = error.as_db_error() {
        return format!("{} (SQLSTATE {})", answer.message(), answer.code().code());
    }

    match std::error::Error::source(error) {
        Some(source) => format!("{error}: {source}"),
        None => error.to_string(),
    }
}

/// Returns the error for a reply that does not match the layout.
pub(crate) fn corrupt(what: &str) -> BackendError {
    let message = format!("{what}: unexpected reply from PostgreSQL");
    BackendError::new(BackendErrorKind::Corrupt, message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use BackendErrorKind as Kind;

    #[test]
    fn sqlstates_map_to_error_kinds() {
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
