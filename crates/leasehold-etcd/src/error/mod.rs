//! Classification of client errors.
//!
//! The main question is whether a request may have been applied. We recognise a server status by
//! its message, which etcd keeps stable for its own clients, and a transport status by its source
//! error. Any other status is a [`ForeignReply`], whatever its code. Unless the error is a known
//! rejection, the request is treated as unanswered.

pub(crate) mod foreign_reply;
pub(crate) mod unsupported_server;

use std::error::Error as StdError;

use etcd_client::Error;
pub(crate) use leasehold_core::backend::Idempotency;
use leasehold_core::backend::{BackendError, BackendErrorKind};
use tonic::{Code, ConnectError, Status};

use self::foreign_reply::ForeignReply;

/// The prefix of nearly all etcd error messages.
const ETCD_PREFIX: &str = "etcdserver: ";

/// The suggested fix for a full database. A leader renews no sessions while it is defragmented.
pub(crate) const NO_SPACE_REMEDY: &str = "delete unused keys or raise the quota, run etcdctl compact, \
    defrag one member at a time (on the leader, run move-leader first), then etcdctl alarm disarm";

/// What a client error implies about the request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ErrorClass {
    /// There was no connection.
    NotSent,
    /// This member cannot serve the request, for example because it is a learner or has no leader.
    /// Another member may be able to.
    WrongServer,
    /// This member has too many committed entries to apply. Another member may have fewer.
    Overloaded,
    /// The auth token has expired or predates a change to users or roles, so a new one is needed.
    /// If the user is no longer valid, reauthentication fails.
    BadToken,
    /// Authentication is enabled, but the request has no token.
    NoToken,
    /// The member doesn't issue tokens because authentication is disabled.
    AuthDisabled,
    /// The request was rejected.
    Refused(BackendErrorKind),
    /// The database is full. The request may still have been applied.
    NoSpace,
    /// The request may have been applied.
    Unanswered,
}

impl ErrorClass {
    pub(crate) fn of(error: &Error) -> Self {
        use BackendErrorKind as Kind;
        match error {
            Error::GRpcStatus(status) => Self::of_status(status),
            // Caused by the configuration, before anything is sent.
            Error::InvalidArgs(_) | Error::InvalidUri(_) | Error::TransportError(_) => {
                ErrorClass::Refused(Kind::InvalidConfig)
            }
            // The client failed to pass the endpoints to its own channel.
            Error::EndpointError(_) | Error::EndpointsNotManaged | Error::Internal(_) => ErrorClass::NotSent,
            Error::Utf8Error(_) | Error::InvalidMetadataValue(_) | Error::ElectError(_) => {
                ErrorClass::Refused(Kind::Corrupt)
            }
            // A stream that ended.
            Error::IoError(_) | Error::WatchError(_) | Error::LeaseKeepAliveError(_) => {
                ErrorClass::Unanswered
            }
            // The error has an extra variant if another crate enables the client's OpenSSL support.
            #[allow(unreachable_patterns)]
            _ => ErrorClass::Refused(Kind::InvalidConfig),
        }
    }

    fn of_status(status: &Status) -> Self {
        if sources(status).any(|source| source.is::<ConnectError>()) {
            return ErrorClass::NotSent;
        }
        if status.source().is_some() || !is_from_etcd(status) {
            return ErrorClass::Unanswered;
        }

        Self::of_message(status.message()).unwrap_or_else(|| Self::of_code(status.code()))
    }

    /// Matches the messages in `rpctypes` from etcd 3.4 to 3.6, and gRPC's size limit errors.
    fn of_message(message: &str) -> Option<Self> {
        use BackendErrorKind as Kind;

        // The server checks this limit before it processes the request.
        if message.starts_with("grpc: received message larger than max") {
            return Some(ErrorClass::Refused(Kind::TooLarge));
        }
        // The client rejected etcd's reply as too large.
        if message.starts_with("Error, decoded message length too large") {
            return Some(ErrorClass::Refused(Kind::Corrupt));
        }
        // The leader could not confirm its leadership in time, and did not renew the lease (issue
        // 21671).
        if message == "not a primary lessor" {
            return Some(ErrorClass::WrongServer);
        }

        let class = match message.strip_prefix(ETCD_PREFIX)? {
            "requested lease not found" => ErrorClass::Refused(Kind::SessionLost),
            "request is too large" => ErrorClass::Refused(Kind::TooLarge),
            // Matched by message, because the gRPC proxy replaces the code with `Unknown`.
            "too many operations in txn request" => ErrorClass::Refused(Kind::Corrupt),
            // Transient rejections that happen before the request is proposed to Raft.
            "no leader" | "not capable" | "rpc not supported for learner" => ErrorClass::WrongServer,
            // The leader did not renew the lease: it waits only 1 s for its applied index. A
            // follower resends the request to the leader until its own timeout.
            "request timed out, waiting for the applied index took too long" => ErrorClass::WrongServer,
            "too many requests" => ErrorClass::Overloaded,
            // etcd also returns this for the transaction that filled the database.
            "mvcc: database space exceeded" => ErrorClass::NoSpace,
            // From a paged listing, which is then restarted.
            "mvcc: required revision has been compacted" | "mvcc: required revision is a future revision" => {
                ErrorClass::Refused(Kind::Unavailable)
            }
            "user name is empty" => ErrorClass::NoToken,
            "authentication failed, invalid user ID or password" | "invalid auth management" => {
                ErrorClass::Refused(Kind::Unauthenticated)
            }
            "invalid auth token" | "revision of auth store is old" => ErrorClass::BadToken,
            "permission denied" => ErrorClass::Refused(Kind::PermissionDenied),
            "authentication is not enabled" => ErrorClass::AuthDisabled,
            "too large lease TTL" => ErrorClass::Refused(Kind::InvalidConfig),
            "corrupt cluster" => ErrorClass::Refused(Kind::Corrupt),
            _ => return None,
        };
        Some(class)
    }

    /// Classifies an etcd error whose message is not recognised.
    fn of_code(code: Code) -> Self {
        use BackendErrorKind as Kind;
        match code {
            Code::Unauthenticated => ErrorClass::Refused(Kind::Unauthenticated),
            Code::PermissionDenied => ErrorClass::Refused(Kind::PermissionDenied),
            Code::Unimplemented => ErrorClass::Refused(Kind::Unsupported),
            // Rejections that valid requests never cause.
            Code::InvalidArgument
            | Code::NotFound
            | Code::AlreadyExists
            | Code::FailedPrecondition
            | Code::OutOfRange
            | Code::DataLoss
            | Code::Ok => ErrorClass::Refused(Kind::Corrupt),
            // Includes server timeouts, a shutdown, and a leader change after the proposal.
            Code::Unavailable
            | Code::Unknown
            | Code::Internal
            | Code::Cancelled
            | Code::DeadlineExceeded
            | Code::Aborted
            | Code::ResourceExhausted => ErrorClass::Unanswered,
        }
    }

    /// Returns `true` if the user or the auth token caused the error.
    pub(crate) fn is_auth_error(self) -> bool {
        use BackendErrorKind as Kind;
        matches!(
            self,
            ErrorClass::BadToken
                | ErrorClass::NoToken
                | ErrorClass::Refused(Kind::Unauthenticated | Kind::PermissionDenied)
        )
    }

    /// Returns `true` if authenticating may help.
    pub(crate) fn needs_token(self) -> bool {
        matches!(self, ErrorClass::BadToken | ErrorClass::NoToken)
    }

    pub(crate) fn kind(self, idempotency: Idempotency) -> BackendErrorKind {
        match self {
            ErrorClass::NotSent
            | ErrorClass::WrongServer
            | ErrorClass::Overloaded
            | ErrorClass::BadToken
            | ErrorClass::AuthDisabled => BackendErrorKind::Unavailable,
            ErrorClass::NoToken => BackendErrorKind::Unauthenticated,
            ErrorClass::Refused(kind) => kind,
            ErrorClass::NoSpace | ErrorClass::Unanswered => idempotency.no_response_kind(),
        }
    }
}

/// A classified client error.
pub(crate) struct RequestFailure {
    pub(crate) class: ErrorClass,
    pub(crate) error: Error,
}

impl From<Error> for RequestFailure {
    fn from(error: Error) -> Self {
        Self { class: ErrorClass::of(&error), error }
    }
}

impl Clone for RequestFailure {
    fn clone(&self) -> Self {
        let error = match &self.error {
            Error::GRpcStatus(status) => Error::GRpcStatus(status.clone()),
            other => Error::IoError(std::io::Error::other(other.to_string())),
        };
        Self { class: self.class, error }
    }
}

/// Returns `true` if the status carries an etcd error message or describes a reply from etcd.
pub(crate) fn is_from_etcd(status: &Status) -> bool {
    status.message().starts_with(ETCD_PREFIX) || ErrorClass::of_message(status.message()).is_some()
}

/// Classifies the reason for a failed watch creation. etcd's text may follow a gRPC prefix.
pub(crate) fn classify_watch_refusal(reason: &str) -> ErrorClass {
    let start = reason.find(ETCD_PREFIX).unwrap_or(0);
    let etcd_message = &reason[start..];
    ErrorClass::of_message(etcd_message).unwrap_or(ErrorClass::Refused(BackendErrorKind::Corrupt))
}

/// Converts a client error, using `what` as the name of the failed operation.
pub(crate) fn backend_error(
    what: &str,
    endpoint: &str,
    failed: RequestFailure,
    idempotency: Idempotency,
) -> BackendError {
    let RequestFailure { class, error } = failed;
    let kind = class.kind(idempotency);
    let explained = BackendError::new(kind, format!("{what}: etcd at {endpoint}: {}", detail(&error)));

    let explained = match class {
        ErrorClass::NoToken => explained.with_remedy(kind, "specify a user: etcd://USER:PASSWORD@HOST"),
        ErrorClass::NoSpace => explained.with_remedy(kind, NO_SPACE_REMEDY),
        ErrorClass::WrongServer => explained.with_remedy(
            kind,
            "check that a majority of the members are running and \
             connected, and that the leader's disk is fast enough",
        ),
        _ if ForeignReply::of(&error).is_some() => explained.with_remedy(kind, foreign_reply::REMEDY),
        _ => explained,
    };
    explained.with_source(error)
}

/// Returns `true` if etcd rejected a request because its database is full.
pub(crate) fn is_database_full(error: &BackendError) -> bool {
    let source = error.source().and_then(|source| source.downcast_ref());
    source.is_some_and(|source| ErrorClass::of(source) == ErrorClass::NoSpace)
}

/// Returns the error for a reply that violates the protocol.
pub(crate) fn corrupt(what: &str) -> BackendError {
    BackendError::new(BackendErrorKind::Corrupt, format!("{what}: unexpected response from etcd"))
}

/// Returns the text of the innermost error, which says more than "transport error".
fn detail(error: &Error) -> String {
    if let Some(reply) = ForeignReply::of(error) {
        return reply.to_string();
    }

    match error {
        Error::GRpcStatus(status) => match sources(status).last() {
            Some(cause) => cause.to_string(),
            None => status.message().to_owned(),
        },
        other => other.to_string(),
    }
}

fn sources<'a>(error: &'a (dyn StdError + 'static)) -> impl Iterator<Item = &'a (dyn StdError + 'static)> {
    std::iter::successors(error.source(), |error: &&'a (dyn StdError + 'static)| (*error).source())
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::sync::Arc;

    use super::*;
    use BackendErrorKind as Kind;

    fn server_error(code: Code, message: &str) -> Error {
        Error::GRpcStatus(Status::new(code, message))
    }

    fn transport_error(code: Code, source: impl StdError + Send + Sync + 'static) -> Error {
        let mut status = Status::new(code, "transport error");
        status.set_source(Arc::new(source));
        Error::GRpcStatus(status)
    }

    #[test]
    fn errors_map_to_the_expected_kinds() {
        let refused = || io::Error::from(io::ErrorKind::ConnectionRefused);
        let reset = || io::Error::from(io::ErrorKind::ConnectionReset);
        // Error, kind for a write, kind for a read.
        let table = [
            (
                server_error(Code::NotFound, "etcdserver: requested lease not found"),
                Kind::SessionLost,
                Kind::SessionLost,
            ),
            (
                server_error(Code::InvalidArgument, "etcdserver: request is too large"),
                Kind::TooLarge,
                Kind::TooLarge,
            ),
            (
                server_error(Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded"),
                Kind::Indeterminate,
                Kind::Unavailable,
            ),
            (
                server_error(Code::ResourceExhausted, "grpc: received message larger than max (3 vs. 2)"),
                Kind::TooLarge,
                Kind::TooLarge,
            ),
            (
                server_error(
                    Code::Unavailable,
                    "etcdserver: request timed out, waiting for the applied index took too long",
                ),
                Kind::Unavailable,
                Kind::Unavailable,
            ),
            (
                server_error(Code::ResourceExhausted, "etcdserver: too many requests"),
                Kind::Unavailable,
                Kind::Unavailable,
            ),
            (server_error(Code::Unavailable, "etcdserver: no leader"), Kind::Unavailable, Kind::Unavailable),
            (server_error(Code::Unknown, "not a primary lessor"), Kind::Unavailable, Kind::Unavailable),
            (
                server_error(Code::Unavailable, "etcdserver: rpc not supported for learner"),
                Kind::Unavailable,
                Kind::Unavailable,
            ),
            (
                server_error(Code::OutOfRange, "etcdserver: mvcc: required revision has been compacted"),
                Kind::Unavailable,
                Kind::Unavailable,
            ),
            (
                server_error(
                    Code::InvalidArgument,
                    "etcdserver: authentication failed, invalid user ID or password",
                ),
                Kind::Unauthenticated,
                Kind::Unauthenticated,
            ),
            (
                server_error(Code::InvalidArgument, "etcdserver: user name is empty"),
                Kind::Unauthenticated,
                Kind::Unauthenticated,
            ),
            (
                server_error(Code::Unauthenticated, "etcdserver: invalid auth token"),
                Kind::Unavailable,
                Kind::Unavailable,
            ),
            (
                server_error(Code::InvalidArgument, "etcdserver: revision of auth store is old"),
                Kind::Unavailable,
                Kind::Unavailable,
            ),
            (
                server_error(Code::PermissionDenied, "etcdserver: permission denied"),
                Kind::PermissionDenied,
                Kind::PermissionDenied,
            ),
            (
                server_error(Code::FailedPrecondition, "etcdserver: authentication is not enabled"),
                Kind::Unavailable,
                Kind::Unavailable,
            ),
            (
                server_error(Code::OutOfRange, "etcdserver: too large lease TTL"),
                Kind::InvalidConfig,
                Kind::InvalidConfig,
            ),
            (server_error(Code::DataLoss, "etcdserver: corrupt cluster"), Kind::Corrupt, Kind::Corrupt),
            (server_error(Code::Unimplemented, "etcdserver: new text"), Kind::Unsupported, Kind::Unsupported),
            (server_error(Code::Unimplemented, "unknown method"), Kind::Indeterminate, Kind::Unavailable),
            (
                server_error(Code::InvalidArgument, "etcdserver: key is not provided"),
                Kind::Corrupt,
                Kind::Corrupt,
            ),
            // The server gave up waiting for its own proposal, which may still be applied.
            (
                server_error(Code::Unavailable, "etcdserver: request timed out"),
                Kind::Indeterminate,
                Kind::Unavailable,
            ),
            (
                server_error(Code::Unavailable, "etcdserver: server stopped"),
                Kind::Indeterminate,
                Kind::Unavailable,
            ),
            (
                server_error(Code::Unavailable, "etcdserver: leader changed"),
                Kind::Indeterminate,
                Kind::Unavailable,
            ),
            (server_error(Code::Unknown, "context canceled"), Kind::Indeterminate, Kind::Unavailable),
            (server_error(Code::Internal, "stream terminated"), Kind::Indeterminate, Kind::Unavailable),
            (server_error(Code::DeadlineExceeded, "late"), Kind::Indeterminate, Kind::Unavailable),
            (server_error(Code::Aborted, "?"), Kind::Indeterminate, Kind::Unavailable),
            (server_error(Code::Cancelled, "Timeout expired"), Kind::Indeterminate, Kind::Unavailable),
            // A status from the transport is not a server reply, whatever its code.
            (transport_error(Code::Unavailable, reset()), Kind::Indeterminate, Kind::Unavailable),
            (transport_error(Code::ResourceExhausted, reset()), Kind::Indeterminate, Kind::Unavailable),
            (transport_error(Code::PermissionDenied, reset()), Kind::Indeterminate, Kind::Unavailable),
            (
                transport_error(Code::Unavailable, ConnectError(Box::new(refused()))),
                Kind::Unavailable,
                Kind::Unavailable,
            ),
            (Error::WatchError("closed".into()), Kind::Indeterminate, Kind::Unavailable),
            (Error::LeaseKeepAliveError("closed".into()), Kind::Indeterminate, Kind::Unavailable),
            (Error::IoError(reset()), Kind::Indeterminate, Kind::Unavailable),
            (Error::InvalidArgs("empty endpoints".into()), Kind::InvalidConfig, Kind::InvalidConfig),
            (Error::Internal("closed".into()), Kind::Unavailable, Kind::Unavailable),
            (Error::EndpointsNotManaged, Kind::Unavailable, Kind::Unavailable),
            (Error::ElectError("?".into()), Kind::Corrupt, Kind::Corrupt),
        ];

        for (error, write, read) in table {
            assert_eq!(ErrorClass::of(&error).kind(Idempotency::AtMostOnce), write, "write: {error:?}");
            assert_eq!(ErrorClass::of(&error).kind(Idempotency::ReadOnly), read, "read: {error:?}");
        }
    }

    #[test]
    fn watch_creation_errors_are_classified() {
        for (reason, class, is_auth_error) in [
            (
                "rpc error: code = PermissionDenied desc = etcdserver: permission denied",
                ErrorClass::Refused(Kind::PermissionDenied),
                true,
            ),
            ("etcdserver: permission denied", ErrorClass::Refused(Kind::PermissionDenied), true),
            (
                "rpc error: code = InvalidArgument desc = etcdserver: user name is empty",
                ErrorClass::NoToken,
                true,
            ),
            (
                "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token",
                ErrorClass::BadToken,
                true,
            ),
            ("etcdserver: no leader", ErrorClass::WrongServer, false),
            ("", ErrorClass::Refused(Kind::Corrupt), false),
        ] {
            assert_eq!(classify_watch_refusal(reason), class, "{reason}");
            assert_eq!(class.is_auth_error(), is_auth_error, "{reason}");
        }
    }

    #[test]
    fn error_messages_include_the_request_endpoint_and_root_cause() {
        let refused =
            ConnectError(Box::new(io::Error::new(io::ErrorKind::ConnectionRefused, "connection refused")));
        let error = backend_error(
            "opening a session",
            "a:1",
            transport_error(Code::Unavailable, refused).into(),
            Idempotency::AtMostOnce,
        );

        assert_eq!(error.to_string(), "opening a session: etcd at a:1: connection refused");
    }
}
