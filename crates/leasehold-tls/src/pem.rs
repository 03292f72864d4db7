//! PEM helpers.

use tokio_rustls::rustls::pki_types::CertificateDer;

const BASE64_ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";

const LINE_WIDTH: usize = 64;

/// Encodes certificates as consecutive PEM blocks.
pub(crate) fn encode_certificates(certificates: &[CertificateDer<'_>]) -> String {
    let mut text = String::new();
    for certificate in certificates {
        text.push_str("-----BEGIN CERTIFICATE-----\n");
        // 48 bytes fill a line.
        for line in certificate.chunks(LINE_WIDTH / 4 * 3) {
            append_base64(&mut text, line);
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

fn append_base64(text: &mut String, bytes: &[u8]) {
    for chunk in bytes.chunks(3) {
        let byte = |index: usize| u32::from(chunk.get(index).copied().unwrap_or(0));
        let bits = byte(0) << 16 | byte(1) << 8 | byte(2);
        for index in 0..4 {
            let digit = BASE64_ALPHABET[(bits >> (18 - 6 * index) & 63) as usize];
            text.push(if index <= chunk.len() { char::from(digit) } else { '=' });
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio_rustls::rustls::pki_types::pem::PemObject;

    use super::*;

    #[test]
    fn encoded_certificates_read_back() {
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
