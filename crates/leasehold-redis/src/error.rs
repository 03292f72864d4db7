//! Classification of client errors by whether the request may have been applied.
//!
//! * An error reply means nothing relevant changed: scripts read before they write, and their first
//!   write is refused as a whole. The exception is a script that accesses a key during a cluster's
//!   slot migration.
//! * A request that was sent but never answered may have been applied.
//! * An unknown error reply is treated as no reply, because servers and proxies each report a
//!   failover in their own way.
//!
//! This module does not retry. [`ErrorClass::breaks_connection`] decides whether a connection is
//! reused.

use std::fmt::Display;

pub(crate) use leasehold_core::backend::Idempotency;
use leasehold_core::backend::{BackendError, BackendErrorKind};
use redis::{ErrorKind, RedisError};

/// Part of the message that Redis 6 to 8 and Valkey return when a script calls a disabled command.
pub(crate) const UNKNOWN_IN_SCRIPT: &str = "command called from";

/// The state of a request after an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ErrorClass {
    /// There was no connection.
    NotSent,
    /// The script is not loaded, because the server restarted or we switched to another one.
    UnknownScript,
    /// The server refused the request.
    Refused(BackendErrorKind),
    /// The server refused the request. Its role or our authentication may have changed, so a new
    /// connection may help.
    RefusedNeedsReconnect(BackendErrorKind),
    /// The keys are on another cluster node. Nothing was applied.
    WrongServer,
    /// The keys are moving to another cluster node. Nothing was applied.
    SlotMigrating,
    /// The request may have been applied.
    Unanswered,
}

impl ErrorClass {
    /// Classifies an error on an established connection.
    pub(crate) fn of(error: &RedisError) -> Self {
        use BackendErrorKind as Kind;
        match error.kind() {
            ErrorKind::Server(_) | ErrorKind::Extension => {
                let code = error.code().unwrap_or_default();
                let detail = error.detail().unwrap_or_default();
                Self::of_reply(code, detail)
            }
            ErrorKind::Io | ErrorKind::Parse => ErrorClass::Unanswered,
            ErrorKind::UnexpectedReturnType => ErrorClass::Refused(Kind::Corrupt),
            // Raised before anything is sent.
            ErrorKind::InvalidClientConfig | ErrorKind::RESP3NotSupported | ErrorKind::Client => {
                ErrorClass::Refused(Kind::InvalidConfig)
            }
            ErrorKind::AuthenticationFailed => ErrorClass::RefusedNeedsReconnect(Kind::Unauthenticated),
            // Raised only by unused parts of the client.
            ErrorKind::MasterNameNotFoundBySentinel
            | ErrorKind::NoValidReplicasFoundBySentinel
            | ErrorKind::EmptySentinelList
            | ErrorKind::ClusterConnectionNotFound => ErrorClass::NotSent,
            // The client may add kinds. Assume the request may have been applied.
            _ => ErrorClass::Unanswered,
        }
    }

    /// Classifies an error reply by its first word and the remaining text.
    pub(crate) fn of_reply(code: &str, detail: &str) -> Self {
        use BackendErrorKind as Kind;
        match code {
            "NOSCRIPT" => ErrorClass::UnknownScript,
            "NOAUTH" | "WRONGPASS" => ErrorClass::RefusedNeedsReconnect(Kind::Unauthenticated),
            // `DENIED` comes from a server in protected mode, which then closes the connection.
            "DENIED" => ErrorClass::RefusedNeedsReconnect(Kind::PermissionDenied),
            "NOPERM" => ErrorClass::Refused(Kind::PermissionDenied),
            // The server is a Redis replica (a former or future primary), or a primary cut off from
            // its replicas or cluster. There may be a new primary.
            "READONLY" | "MASTERDOWN" | "NOREPLICAS" | "CLUSTERDOWN" => {
                ErrorClass::RefusedNeedsReconnect(Kind::Unavailable)
            }
            // Transient: loading data, busy with a script, unable to persist, or out of memory.
            "LOADING" | "BUSY" | "MISCONF" | "OOM" => ErrorClass::Refused(Kind::Unavailable),
            "MOVED" => ErrorClass::WrongServer,
            "ASK" | "TRYAGAIN" => ErrorClass::SlotMigrating,
            "CROSSSLOT" => ErrorClass::Refused(Kind::Unsupported),
            "WRONGTYPE" => ErrorClass::Refused(Kind::Corrupt),
            "ERR" => Self::of_message(detail),
            _ => ErrorClass::Unanswered,
        }
    }

    /// Classifies the messages of Redis 6 to 8 and Valkey. For an error in a script, Redis 6 puts
    /// the code after the script's position.
    fn of_message(detail: &str) -> Self {
        use BackendErrorKind as Kind;
        const CODES_IN_SCRIPT: [&str; 6] =
            ["WRONGTYPE", "NOPERM", "READONLY", "OOM", "MISCONF", "NOREPLICAS"];
        // Raised by a script's own check, or when Lua or a command rejects a stored value.
        const BAD_VALUE: [&str; 5] =
            ["LEASEHOLD-CORRUPT", ": attempt to ", ": bad argument", "value is not a", "would overflow"];

        if BAD_VALUE.iter().any(|words| detail.contains(words)) {
            return ErrorClass::Refused(Kind::Corrupt);
        }

        // An undeclared key has already moved to another cluster node. The script's earlier writes
        // remain.
        if detail.contains("cript attempted to ") {
            return ErrorClass::Unanswered;
        }

        if detail.starts_with("unknown command") || detail.contains(UNKNOWN_IN_SCRIPT) {
            return ErrorClass::Refused(Kind::Unsupported);
        }
        if detail.starts_with("max number of clients") || detail.contains("SCRIPT KILL") {
            return ErrorClass::Refused(Kind::Unavailable);
        }
        if detail.contains("DB index is out of range") {
            return ErrorClass::RefusedNeedsReconnect(Kind::InvalidConfig);
        }
        if detail.contains("AUTH") && detail.contains("password") {
            return ErrorClass::RefusedNeedsReconnect(Kind::Unauthenticated);
        }

        // The first message comes from Redis 7.0, and the second from later versions.
        if detail.starts_with("The user executing the script can't ")
            || detail.starts_with("ACL failure in script")
        {
            return ErrorClass::Refused(Kind::PermissionDenied);
        }

        let is_script_error_of_redis_6 = detail.starts_with("Error running script");
        if is_script_error_of_redis_6
            && let Some(code) = CODES_IN_SCRIPT.iter().find(|code| detail.contains(**code))
        {
            return Self::of_reply(code, "");
        }

        ErrorClass::Unanswered
    }

    /// Returns `true` if the connection must not be used again.
    pub(crate) fn breaks_connection(self) -> bool {
        matches!(
            self,
            ErrorClass::Unanswered | ErrorClass::RefusedNeedsReconnect(_) | ErrorClass::WrongServer
        )
    }

    pub(crate) fn kind(self, idempotency: Idempotency) -> BackendErrorKind {
        match self {
            ErrorClass::NotSent
            | ErrorClass::UnknownScript
            | ErrorClass::WrongServer
            | ErrorClass::SlotMigrating => BackendErrorKind::Unavailable,
            ErrorClass::Refused(kind) | ErrorClass::RefusedNeedsReconnect(kind) => kind,
            ErrorClass::Unanswered => idempotency.no_response_kind(),
        }
    }
}

/// Converts a client error from the operation named `what`.
pub(crate) fn backend_error(
    what: &str,
    endpoint: impl Display,
    error: RedisError,
    idempotency: Idempotency,
) -> BackendError {
    let kind = ErrorClass::of(&error).kind(idempotency);
    error_with_context(what, endpoint, kind, &detail(&error)).with_source(error)
}

/// Converts the server's refusal of `AUTH`.
pub(crate) fn login_error(what: &str, endpoint: impl Display, refusal: &str) -> BackendError {
    let refusal = without_arguments(refusal);
    let (code, detail) = refusal.split_once(' ').unwrap_or((refusal, ""));
    let kind = ErrorClass::of_reply(code, detail).kind(Idempotency::ReadOnly);
    error_with_context(what, endpoint, kind, refusal)
}

fn error_with_context(
    what: &str,
    endpoint: impl Display,
    kind: BackendErrorKind,
    detail: &str,
) -> BackendError {
    let known = REMEDIES.iter().find(|(words, _)| detail.contains(words));
    let remedy = known.map_or("", |(_, remedy)| remedy);
    BackendError::new(kind, format!("{what}: Redis at {endpoint}: {detail}")).with_remedy(kind, remedy)
}

/// Removes the arguments that the server quotes for an unknown command. They may be secret.
fn without_arguments(message: &str) -> &str {
    message.split(", with args beginning").next().unwrap_or(message)
}

/// Strips the hash, line number and any final period from the end of a script error.
fn without_script_position(message: &str) -> &str {
    message.split(" script: ").next().unwrap_or(message).trim_end_matches('.')
}

pub(crate) const LOADING_REMEDY: &str = "wait until it has loaded its data";

/// Fragments of error messages, with suggested fixes.
const REMEDIES: [(&str, &str); 12] = [
    ("OOM", "raise the server's maxmemory, or remove other data (FLUSHDB and FLUSHALL also free every lock)"),
    ("NOREPLICAS", "bring its replicas back online, or see min-replicas-to-write"),
    ("max number of clients", "raise the server's maxclients, or close other programs' connections"),
    ("SCRIPT KILL", "another program's script is taking too long: stop it with SCRIPT KILL"),
    ("LOADING", LOADING_REMEDY),
    ("DENIED Redis is running in protected mode", "set a password for the server's default user"),
    ("MISCONF", "see the server's log: its disk may be full, or a fork may have failed"),
    ("unknown command", "enable this command: see rename-command in the server's settings"),
    (
        UNKNOWN_IN_SCRIPT,
        "enable the commands that scripts need, such as TIME: see rename-command in the server's settings",
    ),
    ("'info' command", "give this user +info, after any -@dangerous"),
    ("holds no number", "delete this key, and raise the epoch of all clients"),
    // The `redis` crate reports this if the peer closes the connection.
    ("broken pipe", "check which program is listening on this port"),
];

/// Returns the server's or client's message without its technical suffix.
fn detail(error: &RedisError) -> String {
    match (error.code(), error.detail()) {
        (Some(code), Some(detail)) => {
            if let Some((_, complaint)) = detail.split_once("LEASEHOLD-CORRUPT ") {
                return without_script_position(complaint).to_owned();
            }

            let detail = without_arguments(detail);
            format!("{code} {}", without_script_position(detail))
        }
        // The parser's message has several lines.
        _ if error.kind() == ErrorKind::Parse => "the reply is malformed or incomplete".to_owned(),
        _ => error.to_string(),
    }
}

/// Returns the error for a protocol violation, or for data not created by leasehold.
pub(crate) fn corrupt(what: &str) -> BackendError {
    BackendError::new(BackendErrorKind::Corrupt, format!("{what}: unexpected reply from Redis"))
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;
    use BackendErrorKind as Kind;

    fn reply(text: &str) -> RedisError {
        let (code, detail) = text.split_once(' ').unwrap();
        redis::make_extension_error(code.to_owned(), Some(detail.to_owned()))
    }

    fn io(kind: io::ErrorKind) -> RedisError {
        io::Error::from(kind).into()
    }

    fn client(kind: ErrorKind) -> RedisError {
        (kind, "?").into()
    }

    #[test]
    fn redis_errors_map_to_error_kinds() {
        // Error | kind for a write | kind for a read | whether the connection is discarded.
        let table = [
            (reply("NOSCRIPT No matching script."), Kind::Unavailable, Kind::Unavailable, false),
            (reply("NOAUTH Authentication required."), Kind::Unauthenticated, Kind::Unauthenticated, true),
            (reply("WRONGPASS invalid pair"), Kind::Unauthenticated, Kind::Unauthenticated, true),
            (
                reply("ERR AUTH <password> called without any password configured for the default user."),
                Kind::Unauthenticated,
                Kind::Unauthenticated,
                true,
            ),
            (reply("NOPERM no permissions"), Kind::PermissionDenied, Kind::PermissionDenied, false),
            (
                reply("ERR The user executing the script can't run this command or subcommand script: 1"),
                Kind::PermissionDenied,
                Kind::PermissionDenied,
                false,
            ),
            (
                reply("ERR ACL failure in script: User app has no permissions to run the 'zadd' command"),
                Kind::PermissionDenied,
                Kind::PermissionDenied,
                false,
            ),
            (
                reply("ERR The user executing the script can't access at least one of the keys"),
                Kind::PermissionDenied,
                Kind::PermissionDenied,
                false,
            ),
            (reply("READONLY You can't write against a replica"), Kind::Unavailable, Kind::Unavailable, true),
            (reply("MASTERDOWN Link with MASTER is down"), Kind::Unavailable, Kind::Unavailable, true),
            (reply("LOADING Redis is loading"), Kind::Unavailable, Kind::Unavailable, false),
            (reply("BUSY Redis is busy running a script"), Kind::Unavailable, Kind::Unavailable, false),
            (reply("MISCONF Errors writing to the AOF file"), Kind::Unavailable, Kind::Unavailable, false),
            (
                reply("NOREPLICAS Not enough good replicas to write."),
                Kind::Unavailable,
                Kind::Unavailable,
                true,
            ),
            (reply("TRYAGAIN Multiple keys"), Kind::Unavailable, Kind::Unavailable, false),
            (reply("CLUSTERDOWN The cluster is down"), Kind::Unavailable, Kind::Unavailable, true),
            (reply("ERR max number of clients reached"), Kind::Unavailable, Kind::Unavailable, false),
            (
                reply("ERR Error running script: Script killed by user with SCRIPT KILL."),
                Kind::Unavailable,
                Kind::Unavailable,
                false,
            ),
            (reply("OOM command not allowed"), Kind::Unavailable, Kind::Unavailable, false),
            (
                reply("DENIED Redis is running in protected mode"),
                Kind::PermissionDenied,
                Kind::PermissionDenied,
                true,
            ),
            (reply("MOVED 1 a:1"), Kind::Unavailable, Kind::Unavailable, true),
            (reply("ASK 1 a:1"), Kind::Unavailable, Kind::Unavailable, false),
            (
                reply("ERR Script attempted to access a non local key in a cluster node script: 1"),
                Kind::Indeterminate,
                Kind::Unavailable,
                true,
            ),
            (reply("CROSSSLOT Keys in request"), Kind::Unsupported, Kind::Unsupported, false),
            (reply("ERR unknown command 'EVALSHA'"), Kind::Unsupported, Kind::Unsupported, false),
            (
                reply("ERR Unknown Redis command called from script"),
                Kind::Unsupported,
                Kind::Unsupported,
                false,
            ),
            (reply("WRONGTYPE Operation against a key"), Kind::Corrupt, Kind::Corrupt, false),
            (
                reply("ERR Error running script (call to f_1): @user_script:9: WRONGTYPE Operation"),
                Kind::Corrupt,
                Kind::Corrupt,
                false,
            ),
            (
                reply("ERR Error running script (call to f_1): @user_script:9: OOM command not allowed"),
                Kind::Unavailable,
                Kind::Unavailable,
                false,
            ),
            (
                reply("ERR user_script:36: LEASEHOLD-CORRUPT {a/0}:seq holds no number"),
                Kind::Corrupt,
                Kind::Corrupt,
                false,
            ),
            (reply("ERR DB index is out of range"), Kind::InvalidConfig, Kind::InvalidConfig, true),
            (reply("ERR something else"), Kind::Indeterminate, Kind::Unavailable, true),
            (reply("UNHEARD of"), Kind::Indeterminate, Kind::Unavailable, true),
            (io(io::ErrorKind::ConnectionReset), Kind::Indeterminate, Kind::Unavailable, true),
            (io(io::ErrorKind::BrokenPipe), Kind::Indeterminate, Kind::Unavailable, true),
            (io(io::ErrorKind::TimedOut), Kind::Indeterminate, Kind::Unavailable, true),
            (io(io::ErrorKind::UnexpectedEof), Kind::Indeterminate, Kind::Unavailable, true),
            (client(ErrorKind::Parse), Kind::Indeterminate, Kind::Unavailable, true),
            (client(ErrorKind::UnexpectedReturnType), Kind::Corrupt, Kind::Corrupt, false),
            (client(ErrorKind::InvalidClientConfig), Kind::InvalidConfig, Kind::InvalidConfig, false),
            (client(ErrorKind::Client), Kind::InvalidConfig, Kind::InvalidConfig, false),
            (client(ErrorKind::AuthenticationFailed), Kind::Unauthenticated, Kind::Unauthenticated, true),
            (client(ErrorKind::ClusterConnectionNotFound), Kind::Unavailable, Kind::Unavailable, false),
        ];

        for (error, write, read, breaks) in table {
            let class = ErrorClass::of(&error);
            assert_eq!(class.kind(Idempotency::AtMostOnce), write, "write: {error:?}");
            assert_eq!(class.kind(Idempotency::ReadOnly), read, "read: {error:?}");
            assert_eq!(class.breaks_connection(), breaks, "{error:?}");
        }
    }

    #[test]
    fn the_message_includes_the_request_endpoint_and_reply() {
        let error = backend_error("renewal", "a:1", reply("NOPERM no rights"), Idempotency::AtMostOnce);
        assert_eq!(error.to_string(), "renewal: Redis at a:1: NOPERM no rights");
    }
}
