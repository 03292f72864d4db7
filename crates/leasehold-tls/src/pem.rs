//! The PEM format of certificates and keys.

use base64::prelude::{BASE64_STANDARD, Engine};
use tokio_rustls::rustls::pki_types::CertificateDer;

const LINE_WIDTH: usize = 64;

/// Encodes the certificates as consecutive PEM blocks.
pub(crate) fn encode_certificates(certificates: &[CertificateDer<'_>]) -> String {
    let mut text = String::new();
    for certificate in certificates {
        text.push_str("-----BEGIN CERTIFICATE-----\n");
        // 48 bytes fill a line.
        for line in certificate.chunks(LINE_WIDTH / 4 * 3) {
            BASE64_STANDARD.encode_string(line, &mut text);
            text.push('\n');
        }
        text.push_str("-----END CERTIFICATE-----\n");
    }
    text
}

/// Returns `true` if a private key has a passphrase.
pub(crate) fn is_encrypted(key: &[u8]) -> bool {
    let text = String::from_utf8_lossy(key);
    ["BEGIN ENCRYPTED PRIVATE KEY", "Proc-Type: 4,ENCRYPTED"].iter().any(|sign| text.contains(sign))
}

#[cfg(test)]
mod tests {
    use tokio_rustls::rustls::pki_types::pem::PemObject;

    use super::*;

    #[test]
    fn certificates_round_trip() {
        for length in [1, 2, 3, 47, 48, 49, 96, 1_000] {
            let bytes: Vec<u8> = (0..length).map(|n| (n * 7 % 256) as u8).collect();
            let certificates = [CertificateDer::from(bytes.clone()), CertificateDer::from(bytes)];
            let text = encode_certificates(&certificates);

            assert!(text.lines().all(|line| line.len() <= LINE_WIDTH));
            let read: Vec<_> = CertificateDer::pem_slice_iter(text.as_bytes()).map(Result::unwrap).collect();
            assert_eq!(read, certificates);
        }
    }
}
