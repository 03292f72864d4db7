//! Certificates that rustls refuses, although clients in Java or Go accept them.

use std::error::Error as StdError;
use std::{fmt, io};

use tokio_rustls::rustls::{self, CertificateError};

/// A flaw that the default commands of `openssl` or `keytool` leave in a certificate.
///
/// Displays as the predicate of a sentence about the certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum CertificateFlaw {
    /// X.509 version 1, which `openssl x509 -req` wrote before OpenSSL 3.2.
    Version1,
    /// No `subjectAltName`. The common name does not count (RFC 9525, section 2).
    NoAlternativeName,
    /// A server presents an authority's certificate, as from `openssl req -x509`.
    Authority,
}

impl CertificateFlaw {
    /// Returns the flaw that an error of rustls among `error` and its sources reports.
    pub fn of(error: &(dyn StdError + 'static)) -> Option<Self> {
        let mut causes =
            std::iter::successors(Some(error), |cause| match cause.downcast_ref::<io::Error>() {
                // `source` would skip the wrapped error.
                Some(wrapper) => wrapper.get_ref().map(|inner| inner as _),
                None => (*cause).source(),
            });
        let of_rustls = causes.find_map(|cause| cause.downcast_ref::<rustls::Error>())?;
        let rustls::Error::InvalidCertificate(refusal) = of_rustls else { return None };

        match refusal {
            CertificateError::NotValidForNameContext { presented, .. } if presented.is_empty() => {
                Some(Self::NoAlternativeName)
            }
            // rustls has no variants for these errors of webpki.
            CertificateError::Other(cause) => match &*format!("{:?}", cause.0) {
                "UnsupportedCertVersion" => Some(Self::Version1),
                "CaUsedAsEndEntity" => Some(Self::Authority),
                _ => None,
            },
            _ => None,
        }
    }

    /// Returns the command that issues a usable certificate.
    pub fn remedy(self) -> &'static str {
        match self {
            Self::Version1 => {
                "reissue it with an extension: add `-extfile <(echo subjectAltName=DNS:NAME)` to \
                 `openssl x509 -req`"
            }
            Self::NoAlternativeName => {
                "reissue it: add `-ext san=dns:HOST` to `keytool`, or `-extfile <(echo \
                 subjectAltName=DNS:HOST)` to `openssl x509 -req`"
            }
            Self::Authority => {
                "reissue it: add `-addext basicConstraints=CA:FALSE -addext \
                 subjectAltName=DNS:HOST` to `openssl req -x509`"
            }
        }
    }
}

impl fmt::Display for CertificateFlaw {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Version1 => "uses X.509 version 1",
            Self::NoAlternativeName => "has a common name but no subjectAltName",
            Self::Authority => "is a CA certificate (CA:TRUE)",
        })
    }
}
