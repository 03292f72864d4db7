//! What the client's errors mean.
//!
//! The one question that matters is whether a request may have been applied. A status that the server sent in answer to a
//! request is recognised by its text, which etcd keeps stable (its own clients compare it); a status that the
//! transport made has a source. Whatever is not known to be a refusal counts as unanswered.

use std::error::Error as StdError;

use etcd_client::Error;
pub(crate) use leasehold_core::Idempotency;
use leasehold_core::{BackendError, BackendErrorKind};
use tonic::{Code, ConnectError, Status};

use crate::connection::endpoint::RequestFailure;

/// What an error of the client says about the request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ErrorClass {
    /// There was no connection to send it over.
    NotSent,
    /// This server cannot serve it: it is a learner, or it has no leader. Another server may.
    WrongServer,
    /// The server refused it for its token, which is over, or older than a change of users or roles. It says nothing of the user: a
    /// new token helps, and a user that may not have one is told so.
    BadToken,
    /// The server refused it because it has no token, and authentication is enabled.
    NoToken,
    /// The server gives no token, because authentication is not enabled.
    AuthDisabled,
    /// The server refused it.
    Refused(BackendErrorKind),
    /// The server has no space for it left. It may have been applied all the same.
    NoSpace,
    /// It may have been applied.
    Unanswered,
}

impl ErrorClass {
    pub(crate) fn of(error: &Error) -> Self {
        use BackendErrorKind as Kind;
        match error {
            Error::GRpcStatus(status) => Self::of_status(status),
            // Made before anything is sent, from what we were configured with.
            Error::InvalidArgs(_) | Error::InvalidUri(_) | Error::TransportError(_) => {
                ErrorClass::Refused(Kind::InvalidConfig)
            }
            // The client could not tell its own channel of the endpoints.
            Error::EndpointError(_) | Error::EndpointsNotManaged | Error::Internal(_) => ErrorClass::NotSent,
            Error::Utf8Error(_) | Error::InvalidMetadataValue(_) | Error::ElectError(_) => {
                ErrorClass::Refused(Kind::Corrupt)
            }
            // A stream that ended.
            Error::IoError(_) | Error::WatchError(_) | Error::LeaseKeepAliveError(_) => {
                ErrorClass::Unanswered
            }
            // The client has one more variant if somebody else in the build asks it for OpenSSL.
            #[allow(unreachable_patterns)]
            _ => ErrorClass::Refused(Kind::InvalidConfig),
        }
    }

    fn of_status(status: &Status) -> Self {
        if sources(status).any(|source| source.is::<ConnectError>()) {
            return ErrorClass::NotSent;
        }
        if status.source().is_some() {
            return ErrorClass::Unanswered;
        }
        Self::of_message(status.message()).unwrap_or_else(|| Self::of_code(status.code()))
    }

    /// By the texts of `rpctypes` of etcd 3.4 to 3.6.
    fn of_message(message: &str) -> Option<Self> {
        use BackendErrorKind as Kind;
        // The server's own limit, checked before it looks at the request.
        if message.starts_with("grpc: received message larger than max") {
            return Some(ErrorClass::Refused(Kind::TooLarge));
        }
        // A leader that could not prove in time that it still leads has not renewed the lease (issue 21671).
        if message == "not a primary lessor" {
            return Some(ErrorClass::WrongServer);
        }
        Some(match message.strip_prefix("etcdserver: ")? {
            "requested lease not found" => ErrorClass::Refused(Kind::SessionLost),
            "request is too large" => ErrorClass::Refused(Kind::TooLarge),
            // Refused before it was proposed; they pass.
            "no leader" | "not capable" | "rpc not supported for learner" => ErrorClass::WrongServer,
            // The leader has not renewed the lease: it waits only 1 s for its applied index. A follower repeats the request to the leader until its
            // own time-out.
            "request timed out, waiting for the applied index took too long" => ErrorClass::WrongServer,
            "too many requests" => ErrorClass::Refused(Kind::Unavailable),
            // Also the answer to the transaction that has used up the space.
            "mvcc: database space exceeded" => ErrorClass::NoSpace,
            // Of a listing in several pages; it starts anew.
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
        })
    }

    fn of_code(code: Code) -> Self {
        use BackendErrorKind as Kind;
        match code {
            Code::Unauthenticated => ErrorClass::Refused(Kind::Unauthenticated),
            Code::PermissionDenied => ErrorClass::Refused(Kind::PermissionDenied),
            Code::Unimplemented => ErrorClass::Refused(Kind::Unsupported),
            // Refusals that our requests do not provoke, or answers that cannot be decoded.
            Code::InvalidArgument
            | Code::NotFound
            | Code::AlreadyExists
            | Code::FailedPrecondition
            | Code::OutOfRange
            | Code::DataLoss
            | Code::Ok => ErrorClass::Refused(Kind::Corrupt),
            // Among them: time-outs of the server's own, a stop, a change of leader after the proposal.
            Code::Unavailable
            | Code::Unknown
            | Code::Internal
            | Code::Cancelled
            | Code::DeadlineExceeded
            | Code::Aborted
            | Code::ResourceExhausted => ErrorClass::Unanswered,
        }
    }

    /// Whether it depends on the user, or on the token that stands for it.
    pub(crate) fn is_auth_error(self) -> bool {
        use BackendErrorKind as Kind;
        matches!(
            self,
            ErrorClass::BadToken
                | ErrorClass::NoToken
                | ErrorClass::Refused(Kind::Unauthenticated | Kind::PermissionDenied)
        )
    }

    pub(crate) fn kind(self, effect: Idempotency) -> BackendErrorKind {
        match self {
            ErrorClass::NotSent
            | ErrorClass::WrongServer
            | ErrorClass::BadToken
            | ErrorClass::AuthDisabled => BackendErrorKind::Unavailable,
            ErrorClass::NoToken => BackendErrorKind::Unauthenticated,
            ErrorClass::Refused(kind) => kind,
            ErrorClass::NoSpace | ErrorClass::Unanswered => effect.no_response_kind(),
        }
    }
}

/// What it means that a watch was not created, for a reason in the words of `etcd`, which may stand behind those of gRPC.
pub(crate) fn classify_watch_refusal(reason: &str) -> ErrorClass {
    let own_words = reason.find("etcdserver: ").map_or(reason, |at| &reason[at..]);
    ErrorClass::of_message(own_words).unwrap_or(ErrorClass::Refused(BackendErrorKind::Corrupt))
}

/// The error of a request that `what` describes.
pub(crate) fn backend_error(
    what: &str,
    endpoint: &str,
    failed: RequestFailure,
    effect: Idempotency,
) -> BackendError {
    let RequestFailure { class, error } = failed;
    let kind = class.kind(effect);
    let explained = BackendError::new(kind, format!("{what}: etcd at {endpoint}: {}", detail(&error)));
    let explained = match class {
        ErrorClass::NoToken => explained.with_remedy(kind, "name a user: etcd://USER:PASSWORD@HOST"),
        ErrorClass::NoSpace => explained.with_remedy(
            kind,
            "delete keys or raise the quota, run etcdctl compact and defrag, then etcdctl alarm disarm",
        ),
        ErrorClass::WrongServer => {
            explained.with_remedy(kind, "see that a majority of the members runs and is connected, and that the leader's disk is fast enough")
        }
        _ => explained,
    };
    explained.with_source(error)
}

/// An answer that breaks the protocol.
pub(crate) fn corrupt(what: &str) -> BackendError {
    BackendError::new(BackendErrorKind::Corrupt, format!("{what}: etcd's answer is not of the expected form"))
}

/// What went wrong in the words of whoever noticed it: the innermost error says more than "transport error".
fn detail(error: &Error) -> String {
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

    fn by_server(code: Code, message: &str) -> Error {
        Error::GRpcStatus(Status::new(code, message))
    }

    fn by_transport(code: Code, source: impl StdError + Send + Sync + 'static) -> Error {
        let mut status = Status::new(code, "transport error");
        status.set_source(Arc::new(source));
        Error::GRpcStatus(status)
    }

    #[test]
    fn every_error_has_its_kind() {
        let refused = || io::Error::from(io::ErrorKind::ConnectionRefused);
        let reset = || io::Error::from(io::ErrorKind::ConnectionReset);
        // What came | kind of a write | kind of a read.
        let table = [
            (
                by_server(Code::NotFound, "etcdserver: requested lease not found"),
                Kind::SessionLost,
                Kind::SessionLost,
            ),
            (
                by_server(Code::InvalidArgument, "etcdserver: request is too large"),
                Kind::TooLarge,
                Kind::TooLarge,
            ),
            (
                by_server(Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded"),
                Kind::Indeterminate,
                Kind::Unavailable,
            ),
            (
                by_server(Code::ResourceExhausted, "grpc: received message larger than max (3 vs. 2)"),
                Kind::TooLarge,
                Kind::TooLarge,
            ),
            (
                by_server(
                    Code::Unavailable,
                    "etcdserver: request timed out, waiting for the applied index took too long",
                ),
                Kind::Unavailable,
                Kind::Unavailable,
            ),
            (
                by_server(Code::ResourceExhausted, "etcdserver: too many requests"),
                Kind::Unavailable,
                Kind::Unavailable,
            ),
            (by_server(Code::Unavailable, "etcdserver: no leader"), Kind::Unavailable, Kind::Unavailable),
            (by_server(Code::Unknown, "not a primary lessor"), Kind::Unavailable, Kind::Unavailable),
            (
                by_server(Code::Unavailable, "etcdserver: rpc not supported for learner"),
                Kind::Unavailable,
                Kind::Unavailable,
            ),
            (
                by_server(Code::OutOfRange, "etcdserver: mvcc: required revision has been compacted"),
                Kind::Unavailable,
                Kind::Unavailable,
            ),
            (
                by_server(
                    Code::InvalidArgument,
                    "etcdserver: authentication failed, invalid user ID or password",
                ),
                Kind::Unauthenticated,
                Kind::Unauthenticated,
            ),
            (
                by_server(Code::InvalidArgument, "etcdserver: user name is empty"),
                Kind::Unauthenticated,
                Kind::Unauthenticated,
            ),
            (
                by_server(Code::Unauthenticated, "etcdserver: invalid auth token"),
                Kind::Unavailable,
                Kind::Unavailable,
            ),
            (
                by_server(Code::InvalidArgument, "etcdserver: revision of auth store is old"),
                Kind::Unavailable,
                Kind::Unavailable,
            ),
            (
                by_server(Code::PermissionDenied, "etcdserver: permission denied"),
                Kind::PermissionDenied,
                Kind::PermissionDenied,
            ),
            (
                by_server(Code::FailedPrecondition, "etcdserver: authentication is not enabled"),
                Kind::Unavailable,
                Kind::Unavailable,
            ),
            (
                by_server(Code::OutOfRange, "etcdserver: too large lease TTL"),
                Kind::InvalidConfig,
                Kind::InvalidConfig,
            ),
            (by_server(Code::DataLoss, "etcdserver: corrupt cluster"), Kind::Corrupt, Kind::Corrupt),
            (by_server(Code::Unimplemented, "unknown method"), Kind::Unsupported, Kind::Unsupported),
            (
                by_server(Code::InvalidArgument, "etcdserver: key is not provided"),
                Kind::Corrupt,
                Kind::Corrupt,
            ),
            // The server gave up waiting for its own proposal, which may still be applied.
            (
                by_server(Code::Unavailable, "etcdserver: request timed out"),
                Kind::Indeterminate,
                Kind::Unavailable,
            ),
            (
                by_server(Code::Unavailable, "etcdserver: server stopped"),
                Kind::Indeterminate,
                Kind::Unavailable,
            ),
            (
                by_server(Code::Unavailable, "etcdserver: leader changed"),
                Kind::Indeterminate,
                Kind::Unavailable,
            ),
            (by_server(Code::Unknown, "context canceled"), Kind::Indeterminate, Kind::Unavailable),
            (by_server(Code::Internal, "stream terminated"), Kind::Indeterminate, Kind::Unavailable),
            (by_server(Code::DeadlineExceeded, "late"), Kind::Indeterminate, Kind::Unavailable),
            (by_server(Code::Aborted, "?"), Kind::Indeterminate, Kind::Unavailable),
            (by_server(Code::Cancelled, "Timeout expired"), Kind::Indeterminate, Kind::Unavailable),
            // The transport's words for a code do not make it the server's answer.
            (by_transport(Code::Unavailable, reset()), Kind::Indeterminate, Kind::Unavailable),
            (by_transport(Code::ResourceExhausted, reset()), Kind::Indeterminate, Kind::Unavailable),
            (by_transport(Code::PermissionDenied, reset()), Kind::Indeterminate, Kind::Unavailable),
            (
                by_transport(Code::Unavailable, ConnectError(Box::new(refused()))),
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
    fn watch_refusals_are_classified() {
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
    fn the_message_names_the_request_the_endpoint_and_the_innermost_cause() {
        let refused =
            ConnectError(Box::new(io::Error::new(io::ErrorKind::ConnectionRefused, "connection refused")));
        let error = backend_error(
            "opening of a session",
            "a:1",
            by_transport(Code::Unavailable, refused).into(),
            Idempotency::AtMostOnce,
        );
        assert_eq!(error.to_string(), "opening of a session: etcd at a:1: connection refused");
    }
}
