//! The PEM format of certificates and keys.

use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine};
use leasehold_core::backend::{BackendError, BackendErrorKind, CredentialFile};
use tokio_rustls::rustls::pki_types::CertificateDer;

const LINE_WIDTH: usize = 64;

/// Decodes PEM text and removes its byte order marks. Concatenating files can leave a mark in front
/// of any block, and the parser would silently skip that block.
pub fn decode_text(content: &[u8]) -> Arc<[u8]> {
    // Comments between the blocks may be in any encoding.
    let decoded = CredentialFile::decode(content);
    let content = decoded.as_deref().map_or(content, str::as_bytes);

    let mut text = Vec::new();
    for chunk in content.utf8_chunks() {
        text.extend(chunk.valid().replace('\u{feff}', "").bytes());
        text.extend(chunk.invalid());
    }
    text.into()
}

/// Returns `true` if a block is still in UTF-16 after [decoding](decode_text).
pub fn has_undecoded_block(text: &[u8]) -> bool {
    String::from_utf8_lossy(text).contains("B\0E\0G\0I\0N")
}

/// Explains why `text` has no usable block. The parser's own error can quote a whole private key.
pub(crate) fn unreadable(problem: &str, text: &[u8]) -> BackendError {
    let is_binary = str::from_utf8(text).is_err();
    let text = String::from_utf8_lossy(text);
    let is_boundary = |line: &str| line.contains("-----BEGIN") || line.contains("-----END");
    let is_alone = |line: &str| {
        line.starts_with("-----") && line.trim_end().ends_with("-----") && line.matches("-----").count() == 2
    };
    let mut boundaries = text.split(['\r', '\n']).filter(|line| is_boundary(line));

    let cause = if has_undecoded_block(text.as_bytes()) {
        "it contains UTF-16 without a byte order mark at the start; save it as UTF-8"
    } else if !is_boundary(&text) && is_binary {
        "it is binary; convert DER or PKCS #12 to PEM with openssl"
    } else if !is_boundary(&text) {
        "it has no -----BEGIN line; if it is Base64, decode it first"
    } else if !boundaries.all(is_alone) {
        "-----BEGIN and -----END must each be on a line of their own, without indentation or quotes"
    } else {
        "the block is incomplete, damaged or of another type"
    };
    BackendError::new(BackendErrorKind::InvalidConfig, format!("{problem}: {cause}"))
}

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
pub fn is_encrypted(key: &[u8]) -> bool {
    let text = String::from_utf8_lossy(key);
    ["BEGIN ENCRYPTED PRIVATE KEY", "Proc-Type: 4,ENCRYPTED"].iter().any(|sign| text.contains(sign))
}

#[cfg(test)]
mod tests {
    use tokio_rustls::rustls::pki_types::pem::PemObject;

    use super::*;

    const BLOCK: &str = "-----BEGIN CERTIFICATE-----\r\nAQID\r\n-----END CERTIFICATE-----\r\n";

    fn utf_16(text: &str, to_bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(to_bytes).collect()
    }

    #[test]
    fn every_block_is_read_however_the_file_was_saved() {
        let marked = format!("\u{feff}{BLOCK}");
        for content in [
            marked.repeat(2).into_bytes(),
            format!("{BLOCK}{marked}").into_bytes(),
            utf_16(&marked.repeat(2), u16::to_le_bytes),
            utf_16(&marked.repeat(2), u16::to_be_bytes),
            [marked.as_bytes(), b"# Z\xfcrich\n", marked.as_bytes()].concat(),
        ] {
            let text = decode_text(&content);
            let read: Vec<_> = CertificateDer::pem_slice_iter(&text).map(Result::unwrap).collect();
            assert_eq!(read, vec![CertificateDer::from(vec![1, 2, 3]); 2], "{content:?}");
        }
    }

    #[test]
    fn the_error_for_unreadable_text_names_the_cause() {
        for (text, cause) in [
            (utf_16(BLOCK, u16::to_le_bytes), "UTF-16"),
            (b"\x30\x82\x01".to_vec(), "DER"),
            (BASE64_STANDARD.encode(BLOCK).into_bytes(), "Base64"),
            (BLOCK.replace("\r\n", " ").into_bytes(), "a line of their own"),
            (format!("  {BLOCK}").into_bytes(), "indentation"),
            (BLOCK[..32].into(), "incomplete"),
        ] {
            let error = unreadable("no certificate", &text).to_string();
            assert!(error.contains(cause), "{error}");
        }
    }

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
