//! What is wrong with a connection that could not be secured.

use std::error::Error as StdError;
use std::{fmt, io};

use leasehold_core::BackendErrorKind;
use tokio_rustls::rustls::{self, AlertDescription, CertificateError};

/// Why a connection was not secured, for programs: it is among the [sources](StdError::source) of the error.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum TlsErrorKind {
    /// The server's certificate is by an authority that is not trusted.
    UntrustedIssuer,
    /// The server's certificate is for another host.
    HostnameMismatch,
    /// The server's certificate has expired.
    Expired,
    /// The server's certificate is not valid yet.
    NotYetValid,
    /// The server's certificate cannot be used, for another reason.
    UnusableCertificate,
    /// The server asks for a certificate of ours, and none was given.
    ClientCertificateRequired,
    /// The server does not accept the certificate that was shown.
    ClientCertificateRejected,
    /// The server refused the handshake without a reason: a client certificate is missing or not accepted, or there is no common cipher.
    HandshakeRefused,
    /// The server does not speak TLS.
    ServerNotTls,
    /// The two sides did not agree on how to secure the connection.
    NegotiationFailed,
    /// The connection ended before it was secured.
    Interrupted,
}

impl TlsErrorKind {
    /// What an error of the handshake, or of the first answer after it, means. `has_identity` says whether we have a certificate to show.
    pub fn of(error: &io::Error, has_identity: bool) -> Self {
        let cause = error.get_ref().and_then(|cause| cause.downcast_ref::<rustls::Error>());
        cause.map_or(TlsErrorKind::Interrupted, |cause| Self::of_rustls(cause, has_identity))
    }

    fn of_rustls(error: &rustls::Error, has_identity: bool) -> Self {
        use CertificateError as Flaw;
        match error {
            rustls::Error::InvalidCertificate(flaw) => match flaw {
                Flaw::UnknownIssuer | Flaw::BadSignature => TlsErrorKind::UntrustedIssuer,
                Flaw::NotValidForName | Flaw::NotValidForNameContext { .. } => TlsErrorKind::HostnameMismatch,
                Flaw::Expired | Flaw::ExpiredContext { .. } => TlsErrorKind::Expired,
                Flaw::NotValidYet | Flaw::NotValidYetContext { .. } => TlsErrorKind::NotYetValid,
                _ => TlsErrorKind::UnusableCertificate,
            },
            rustls::Error::AlertReceived(alert) => match alert {
                AlertDescription::ProtocolVersion
                | AlertDescription::InsufficientSecurity
                | AlertDescription::NoApplicationProtocol
                | AlertDescription::UnrecognisedName
                | AlertDescription::InternalError => TlsErrorKind::NegotiationFailed,
                AlertDescription::HandshakeFailure => TlsErrorKind::HandshakeRefused,
                // Some servers of TLS 1.2 say that a missing certificate is bad.
                _ if !has_identity => TlsErrorKind::ClientCertificateRequired,
                _ => TlsErrorKind::ClientCertificateRejected,
            },
            rustls::Error::InvalidMessage(_) => TlsErrorKind::ServerNotTls,
            _ => TlsErrorKind::NegotiationFailed,
        }
    }

    /// The kind of the error that a backend answers.
    pub fn backend_kind(self) -> BackendErrorKind {
        match self {
            TlsErrorKind::UntrustedIssuer
            | TlsErrorKind::HostnameMismatch
            | TlsErrorKind::Expired
            | TlsErrorKind::NotYetValid
            | TlsErrorKind::UnusableCertificate => BackendErrorKind::Untrusted,
            TlsErrorKind::ClientCertificateRequired
            | TlsErrorKind::ClientCertificateRejected
            | TlsErrorKind::HandshakeRefused => BackendErrorKind::Unauthenticated,
            TlsErrorKind::ServerNotTls | TlsErrorKind::NegotiationFailed => BackendErrorKind::InvalidConfig,
            TlsErrorKind::Interrupted => BackendErrorKind::Unavailable,
        }
    }
}

impl fmt::Display for TlsErrorKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            TlsErrorKind::UntrustedIssuer => "its certificate is by an authority that is not trusted",
            TlsErrorKind::HostnameMismatch => "its certificate is for another host",
            TlsErrorKind::Expired => "its certificate has expired",
            TlsErrorKind::NotYetValid => "its certificate is not valid yet",
            TlsErrorKind::UnusableCertificate => "its certificate cannot be used",
            TlsErrorKind::ClientCertificateRequired => "it asks for a certificate of ours",
            TlsErrorKind::ClientCertificateRejected => "it does not accept our certificate",
            TlsErrorKind::HandshakeRefused => {
                "it refused the TLS handshake: it requires a client certificate that it accepts, or the two sides have no cipher in common"
            }
            TlsErrorKind::ServerNotTls => "it does not speak TLS",
            TlsErrorKind::NegotiationFailed => "the connection cannot be secured",
            TlsErrorKind::Interrupted => "the connection ended before it was secured",
        })
    }
}

impl StdError for TlsErrorKind {}

#[cfg(test)]
mod tests {
    use super::*;

    fn classify(error: rustls::Error, has_identity: bool) -> TlsErrorKind {
        TlsErrorKind::of(&io::Error::new(io::ErrorKind::InvalidData, error), has_identity)
    }

    #[test]
    fn every_error_has_its_kind() {
        use BackendErrorKind as Kind;
        use rustls::Error::{AlertReceived, InvalidCertificate};
        for (error, expected, kind) in [
            (
                InvalidCertificate(CertificateError::UnknownIssuer),
                TlsErrorKind::UntrustedIssuer,
                Kind::Untrusted,
            ),
            (
                InvalidCertificate(CertificateError::NotValidForName),
                TlsErrorKind::HostnameMismatch,
                Kind::Untrusted,
            ),
            (InvalidCertificate(CertificateError::Expired), TlsErrorKind::Expired, Kind::Untrusted),
            (InvalidCertificate(CertificateError::NotValidYet), TlsErrorKind::NotYetValid, Kind::Untrusted),
            (
                InvalidCertificate(CertificateError::Revoked),
                TlsErrorKind::UnusableCertificate,
                Kind::Untrusted,
            ),
            (
                AlertReceived(AlertDescription::ProtocolVersion),
                TlsErrorKind::NegotiationFailed,
                Kind::InvalidConfig,
            ),
            (rustls::Error::NoApplicationProtocol, TlsErrorKind::NegotiationFailed, Kind::InvalidConfig),
        ] {
            assert_eq!(classify(error.clone(), false), expected, "{error}");
            assert_eq!(expected.backend_kind(), kind, "{expected}");
        }
        assert_eq!(
            classify(AlertReceived(AlertDescription::HandshakeFailure), false),
            TlsErrorKind::HandshakeRefused
        );
        let bad = || AlertReceived(AlertDescription::BadCertificate);
        assert_eq!(classify(bad(), false), TlsErrorKind::ClientCertificateRequired);
        assert_eq!(classify(bad(), true), TlsErrorKind::ClientCertificateRejected);
        assert_eq!(TlsErrorKind::of(&io::ErrorKind::ConnectionReset.into(), true), TlsErrorKind::Interrupted);
        assert_eq!(TlsErrorKind::Interrupted.backend_kind(), Kind::Unavailable);
        assert_eq!(TlsErrorKind::ClientCertificateRequired.backend_kind(), Kind::Unauthenticated);
    }
}
