//! Levels of server certificate verification, like those of PostgreSQL's `sslmode`.

use std::sync::Arc;

use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use tokio_rustls::rustls::crypto::{
    WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature_with_raw_key,
};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

use crate::flaw::CertificateFlaw;

/// How strictly to verify a server's certificate.
///
/// Whichever level you choose, the server must prove that it has the certificate's private key. The
/// server is allowed to identify itself with one of the trusted CA certificates, which is what
/// happens when you trust a self-signed certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verification {
    /// Any certificate is accepted, which protects against eavesdropping but not impersonation.
    None,
    /// The certificate must be currently valid and issued by a trusted CA.
    Issuer,
    /// Like `Issuer`, but the certificate must also match the host.
    IssuerAndHost,
    /// The certificate must be among the trusted certificates. Nothing else is checked.
    Pinned,
}

#[derive(Debug)]
pub(crate) struct Verifier {
    pub(crate) verification: Verification,
    pub(crate) authorities: Vec<CertificateDer<'static>>,
    pub(crate) trusted: Arc<RootCertStore>,
    pub(crate) algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match self.verification {
            Verification::Pinned if !self.authorities.contains(certificate) => {
                return Err(CertificateError::UnknownIssuer.into());
            }
            Verification::None | Verification::Pinned => return Ok(ServerCertVerified::assertion()),
            Verification::Issuer | Verification::IssuerAndHost => {}
        }

        let parsed = ParsedCertificate::try_from(certificate)?;
        let verified = verify_server_cert_signed_by_trust_anchor(
            &parsed,
            &self.trusted,
            chain,
            now,
            self.algorithms.all,
        );
        match verified {
            Err(error) if is_authority(&error) && self.authorities.contains(certificate) => {}
            verified => verified?,
        }

        if self.verification == Verification::IssuerAndHost {
            verify_server_name(&parsed, host)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature_with_raw_key(message, &public_key(certificate)?, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Returns `true` if the certificate was rejected for being a CA certificate. By that point, rustls
/// has already checked the dates.
fn is_authority(error: &Error) -> bool {
    CertificateFlaw::of(error) == Some(CertificateFlaw::Authority)
}

/// Returns a certificate's public key. For a long time, `openssl x509 -req` produced X.509 version
/// 1 certificates, which rustls only parses as CA certificates.
pub(crate) fn public_key(
    certificate: &CertificateDer<'_>,
) -> Result<SubjectPublicKeyInfoDer<'static>, Error> {
    const SEQUENCE: u8 = 0x30;
    const ONE_LENGTH_BYTE: u8 = 0x81;
    const TWO_LENGTH_BYTES: u8 = 0x82;

    let mut store = RootCertStore::empty();
    store.add(certificate.clone())?;

    // The store drops the tag and the length.
    let content = &*store.roots[0].subject_public_key_info;
    let length = u16::try_from(content.len()).map_err(|_| CertificateError::BadEncoding)?;
    let header = match length.to_be_bytes() {
        [0, length @ ..0x80] => vec![SEQUENCE, length],
        [0, length] => vec![SEQUENCE, ONE_LENGTH_BYTE, length],
        [high, low] => vec![SEQUENCE, TWO_LENGTH_BYTES, high, low],
    };
    Ok([&header, content].concat().into())
}
