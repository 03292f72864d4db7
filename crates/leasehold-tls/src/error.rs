//! Classification of TLS failures.

use std::error::Error as StdError;
use std::{fmt, io};

use leasehold_core::backend::BackendErrorKind;
use tokio_rustls::rustls::{self, AlertDescription, CertificateError};

/// The cause of a TLS failure.
///
/// You can find it by walking the error's [source chain](StdError::source).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum TlsErrorKind {
    /// The server's certificate was issued by an untrusted authority.
    UntrustedIssuer,
    /// The server's certificate is for another host.
    HostnameMismatch,
    /// The server's certificate has expired.
    Expired,
    /// The server's certificate is not valid yet.
    NotYetValid,
    /// The server's certificate is unusable for some other reason.
    UnusableCertificate,
    /// The server requires a client certificate, but none is configured.
    ClientCertificateRequired,
    /// The server rejected the client certificate.
    ClientCertificateRejected,
    /// The server refused the handshake without giving a reason.
    ///
    /// The possible causes are a missing client certificate, a rejected client certificate, or the
    /// lack of a cipher that both sides support.
    HandshakeRefused,
    /// The server does not speak TLS.
    ServerNotTls,
    /// The client and the server could not agree on the TLS parameters.
    NegotiationFailed,
    /// The connection closed during the handshake.
    Interrupted,
}

impl TlsErrorKind {
    /// Classifies an error from the handshake or from the first read after it.
    ///
    /// Set `has_identity` to `true` if a client certificate is configured.
    pub fn of(error: &io::Error, has_identity: bool) -> Self {
        let cause = error.get_ref().and_then(|cause| cause.downcast_ref::<rustls::Error>());
        match cause {
            Some(cause) => Self::of_rustls(cause, has_identity),
            None => TlsErrorKind::Interrupted,
        }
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
                // Some TLS 1.2 servers report a missing certificate as a bad certificate.
                _ if !has_identity => TlsErrorKind::ClientCertificateRequired,
                _ => TlsErrorKind::ClientCertificateRejected,
            },
            rustls::Error::InvalidMessage(_) => TlsErrorKind::ServerNotTls,
            _ => TlsErrorKind::NegotiationFailed,
        }
    }

    /// Returns the error kind that a backend reports for this failure.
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
            TlsErrorKind::UntrustedIssuer => "its certificate was issued by an authority that is not trusted",
            TlsErrorKind::HostnameMismatch => "its certificate is for another host",
            TlsErrorKind::Expired => "its certificate has expired",
            TlsErrorKind::NotYetValid => "its certificate is not valid yet",
            TlsErrorKind::UnusableCertificate => "its certificate cannot be used",
            TlsErrorKind::ClientCertificateRequired => "the server asks for a client certificate",
            TlsErrorKind::ClientCertificateRejected => "the server does not accept the client certificate",
            TlsErrorKind::HandshakeRefused => {
                "the server refused the TLS handshake: it requires a client certificate that it accepts, or the two sides have no cipher in common"
            }
            TlsErrorKind::ServerNotTls => "the server does not speak TLS",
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
    fn errors_map_to_the_expected_kinds() {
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
