//! Conversion of client errors to the contract's errors.

pub(crate) use leasehold_core::backend::Idempotency;
use leasehold_core::backend::{BackendError, BackendErrorKind};
use zookeeper_client::Error;

/// The error code for `EphemeralOnLocalSession`, which the client crate doesn't recognise.
const LOCAL_SESSION: i32 = -120;

/// The suggested fix for a server that cannot provide our guarantees.
pub(crate) const UNSUPPORTED_SERVER_REMEDY: &str = "use Apache ZooKeeper 3.9.7 or later";

/// Classifies a client error.
///
/// The client reports an orderly disconnection as `ConnectionLoss`. A reset, a failed socket write
/// and an idle timeout are `Custom`. All of these make a write indeterminate, even if it was never
/// sent.
pub(crate) fn kind_of(error: &Error, idempotency: Idempotency) -> BackendErrorKind {
    let unanswered = |otherwise| match idempotency {
        Idempotency::ReadOnly => otherwise,
        Idempotency::Idempotent | Idempotency::AtMostOnce => BackendErrorKind::Indeterminate,
    };

    match error {
        Error::UnexpectedErrorCode(LOCAL_SESSION) => BackendErrorKind::InvalidConfig,
        // The reply was lost, or there was none.
        Error::ConnectionLoss | Error::Custom(_) | Error::Timeout => {
            unanswered(BackendErrorKind::Unavailable)
        }
        // The reply is unreadable, or the client terminated before receiving one.
        Error::UnmarshalError { .. } | Error::UnexpectedError(_) | Error::UnexpectedErrorCode(_) => {
            unanswered(BackendErrorKind::Corrupt)
        }
        // Rejected without effect. A retry may succeed later or on another server.
        Error::NoHosts
        | Error::SessionMoved
        | Error::NotReadOnly
        | Error::Throttled
        | Error::QuotaExceeded => BackendErrorKind::Unavailable,
        // The session has ended, so all further requests are rejected.
        Error::SessionExpired | Error::ClientClosed => BackendErrorKind::SessionLost,
        // The client was refused on reconnection, and only the `takeover` can tell whether the
        // credentials are to blame.
        Error::AuthFailed => BackendErrorKind::Unavailable,
        Error::NoAuth => BackendErrorKind::PermissionDenied,
        Error::InvalidAcl | Error::BadArguments(_) => BackendErrorKind::InvalidConfig,
        Error::Unimplemented | Error::ReconfigDisabled => BackendErrorKind::Unsupported,
        // Operations handle these errors where they are expected. Anywhere else, they mean that the
        // nodes do not match this backend's layout.
        Error::NoNode
        | Error::BadVersion
        | Error::NoChildrenForEphemerals
        | Error::NodeExists
        | Error::NotEmpty
        | Error::NoWatcher
        | Error::MarshallingError
        | Error::RuntimeInconsistent => BackendErrorKind::Corrupt,
        // The enum is non-exhaustive. After an unknown error, a write may have been applied.
        _ => unanswered(BackendErrorKind::Corrupt),
    }
}

/// Returns `true` if the error is definite, meaning that the request can have no further effect.
pub(crate) fn is_definite(error: &Error) -> bool {
    kind_of(error, Idempotency::AtMostOnce) != BackendErrorKind::Indeterminate
}

/// Converts a client error, using `what` as the name of the failed operation.
pub(crate) fn backend_error(what: &str, idempotency: Idempotency, error: Error) -> BackendError {
    let kind = kind_of(&error, idempotency);
    let message = match kind {
        BackendErrorKind::InvalidConfig if error == Error::InvalidAcl => {
            format!(
                "{what}: ZooKeeper rejected the ACL: the session is not authenticated, or a shared \
                 user has an unknown scheme; a server without SASL ignores auth=sasl"
            )
        }
        BackendErrorKind::InvalidConfig if error == Error::UnexpectedErrorCode(LOCAL_SESSION) => {
            let message = format!("{what}: ZooKeeper is using local sessions, which cannot hold locks");
            let remedy = "set localSessionsUpgradingEnabled=true on its servers";
            return BackendError::new(kind, message).with_remedy(kind, remedy).with_source(error);
        }
        BackendErrorKind::Unavailable if error == Error::QuotaExceeded => {
            let message = format!("{what}: a ZooKeeper hard quota has been reached");
            let remedy = "raise the quota with setquota, or delete nodes that no lock or job needs";
            return BackendError::new(kind, message).with_remedy(kind, remedy).with_source(error);
        }
        BackendErrorKind::Unavailable => format!("{what}: no ZooKeeper server accepted the request"),
        BackendErrorKind::Indeterminate => format!("{what}: the reply was lost"),
        BackendErrorKind::SessionLost => format!("{what}: the ZooKeeper session has ended"),
        BackendErrorKind::PermissionDenied => format!("{what}: ZooKeeper denied permission"),
        _ => format!("{what}: ZooKeeper returned an error: {error}"),
    };

    BackendError::new(kind, message).with_source(error)
}

/// Converts an error from a new client, which is only refused if its credentials are wrong.
pub(crate) fn login_error(what: &str, error: Error) -> BackendError {
    if error != Error::AuthFailed {
        return backend_error(what, Idempotency::ReadOnly, error);
    }

    let kind = BackendErrorKind::Unauthenticated;
    let message = format!("{what}: ZooKeeper rejected the credentials");
    let remedy = "check the user and the password; a server that requires SASL needs auth=sasl in the URL, \
                  and from version 3.9 such a server must run with -Dzookeeper.fips-mode=false; \
                  URLs don't support Kerberos";
    BackendError::new(kind, message).with_remedy(kind, remedy).with_source(error)
}

#[cfg(test)]
mod tests {
    use super::*;
    use BackendErrorKind as Kind;

    #[test]
    fn errors_map_to_the_expected_kinds() {
        let table = [
            (Error::ConnectionLoss, Kind::Unavailable, Kind::Indeterminate),
            (Error::Timeout, Kind::Unavailable, Kind::Indeterminate),
            (Error::UnexpectedError("?".into()), Kind::Corrupt, Kind::Indeterminate),
            (Error::UnexpectedErrorCode(-1), Kind::Corrupt, Kind::Indeterminate),
            (Error::UnmarshalError { entity: "stat", reason: &"short" }, Kind::Corrupt, Kind::Indeterminate),
            (Error::NoHosts, Kind::Unavailable, Kind::Unavailable),
            (Error::SessionMoved, Kind::Unavailable, Kind::Unavailable),
            (Error::NotReadOnly, Kind::Unavailable, Kind::Unavailable),
            (Error::Throttled, Kind::Unavailable, Kind::Unavailable),
            (Error::SessionExpired, Kind::SessionLost, Kind::SessionLost),
            (Error::ClientClosed, Kind::SessionLost, Kind::SessionLost),
            (Error::AuthFailed, Kind::Unavailable, Kind::Unavailable),
            (Error::NoAuth, Kind::PermissionDenied, Kind::PermissionDenied),
            (Error::InvalidAcl, Kind::InvalidConfig, Kind::InvalidConfig),
            (Error::UnexpectedErrorCode(LOCAL_SESSION), Kind::InvalidConfig, Kind::InvalidConfig),
            (Error::BadArguments(&"?"), Kind::InvalidConfig, Kind::InvalidConfig),
            (Error::QuotaExceeded, Kind::Unavailable, Kind::Unavailable),
            (Error::Unimplemented, Kind::Unsupported, Kind::Unsupported),
            (Error::ReconfigDisabled, Kind::Unsupported, Kind::Unsupported),
            (Error::NoNode, Kind::Corrupt, Kind::Corrupt),
            (Error::BadVersion, Kind::Corrupt, Kind::Corrupt),
            (Error::NoChildrenForEphemerals, Kind::Corrupt, Kind::Corrupt),
            (Error::NodeExists, Kind::Corrupt, Kind::Corrupt),
            (Error::NotEmpty, Kind::Corrupt, Kind::Corrupt),
            (Error::NoWatcher, Kind::Corrupt, Kind::Corrupt),
            (Error::MarshallingError, Kind::Corrupt, Kind::Corrupt),
            (Error::RuntimeInconsistent, Kind::Corrupt, Kind::Corrupt),
        ];

        for (error, read, write) in table {
            assert_eq!(kind_of(&error, Idempotency::ReadOnly), read, "{error}");
            assert_eq!(kind_of(&error, Idempotency::AtMostOnce), write, "{error}");
            assert_eq!(is_definite(&error), write != Kind::Indeterminate, "{error}");
        }
    }
}
