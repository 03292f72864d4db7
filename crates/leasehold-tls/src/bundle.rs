//! Reads every certificate in a PEM bundle.
//!
//! The parsers of rustls and `kube` skip the blocks that they don't recognise, after which a
//! handshake fails for no apparent reason. Here, a certificate is either read or named in an error.

use base64::prelude::{BASE64_STANDARD, Engine};
use leasehold_core::backend::{BackendError, BackendErrorKind};
use tokio_rustls::rustls::RootCertStore;
use tokio_rustls::rustls::pki_types::CertificateDer;

use crate::pem;

/// The last words of the labels that are known to contain no certificate.
const OTHER_CONTENT: [&str; 4] = ["KEY", "PARAMETERS", "CRL", "REQUEST"];

/// Text that only occurs between blocks if the start of a block is damaged.
const STRAY_BOUNDARIES: [&str; 3] = ["-----END ", "BEGIN CERTIFICATE", "END CERTIFICATE"];

/// How a certificate starts if it, or its whole PEM block, is pasted in Base64.
const BASE64_STARTS: [&str; 2] = ["MII", "LS0tLS1CRUdJT"];

/// The tag of an object identifier, which every certificate in DER contains, but text doesn't.
const DER_TAG: char = '\x06';

/// Returns the certificates in [decoded](pem::decode_text) text, as plain PEM blocks that any
/// parser reads.
///
/// # Errors
/// Returns `InvalidConfig` if there is no certificate or one is unusable. The message starts with
/// `what`, and never quotes the content of a block.
pub fn normalize(what: &str, text: &[u8]) -> Result<String, BackendError> {
    Ok(pem::encode_certificates(&read(what, text)?))
}

/// Like [`normalize`], but returns the certificates in DER.
pub(crate) fn read(what: &str, text: &[u8]) -> Result<Vec<CertificateDer<'static>>, BackendError> {
    let problem = format!("{what} is not valid PEM");
    let invalid = |cause| BackendError::new(BackendErrorKind::InvalidConfig, format!("{problem}: {cause}"));

    let uncommented = without_comments(text);
    let mut pieces = uncommented.split("-----BEGIN ");
    let preamble = pieces.next().unwrap_or_default();

    let mut certificates = Vec::new();
    for (number, piece) in (1..).zip(pieces) {
        let certificate = read_block(piece).map_err(|cause| invalid(format!("block {number} {cause}")))?;
        certificates.extend(certificate);
    }

    if certificates.is_empty() || pem::has_undecoded_block(text) {
        return Err(pem::unreadable(&problem, text));
    }
    if let Some(stray) = stray_certificate(preamble) {
        return Err(invalid(format!("it starts with {stray}")));
    }
    Ok(certificates)
}

/// Removes the lines that start with `#`, since commenting out a certificate is deliberate.
fn without_comments(text: &[u8]) -> String {
    let text = String::from_utf8_lossy(text);
    text.split_inclusive(['\r', '\n']).filter(|line| !line.trim_start().starts_with('#')).collect()
}

/// Reads the text between one `-----BEGIN ` and the next. Returns `None` for a block such as a key.
/// An error completes a sentence that starts with "the block".
fn read_block(piece: &str) -> Result<Option<CertificateDer<'static>>, String> {
    let is_label = |text: &str| text.chars().all(|c| c.is_ascii_alphanumeric() || " #.".contains(c));
    let Some((label, rest)) = piece.split_once("-----").filter(|(label, _)| is_label(label)) else {
        return Err("has a damaged -----BEGIN line".to_owned());
    };
    let Some((body, after)) = rest.split_once(&format!("-----END {label}-----")) else {
        return Err(format!("({label}) has no matching -----END line"));
    };
    if let Some(stray) = stray_certificate(after) {
        return Err(format!("({label}) is followed by {stray}"));
    }

    match label {
        "CERTIFICATE" => decode(body).map(Some).ok_or_else(|| format!("({label}) is damaged")),
        // The trust settings of the first form can forbid using the certificate.
        "TRUSTED CERTIFICATE" | "X509 CERTIFICATE" => Err(format!(
            "({label}) is unsupported; save it to its own file, and convert that with `openssl x509`"
        )),
        "PKCS7" => Err(format!("({label}) is unsupported; convert it with `openssl pkcs7 -print_certs`")),
        _ if OTHER_CONTENT.iter().any(|word| label.ends_with(word)) => Ok(None),
        _ => Err(format!("({label}) is unsupported; convert it to CERTIFICATE blocks or remove it")),
    }
}

/// Describes the certificate in the text between two blocks, if there is one.
fn stray_certificate(text: &str) -> Option<&'static str> {
    if text.contains(DER_TAG) {
        Some("binary data; convert DER to PEM with openssl")
    } else if STRAY_BOUNDARIES.iter().any(|boundary| text.contains(boundary)) {
        Some("a block whose -----BEGIN line is missing or damaged")
    } else if text.split_whitespace().any(is_base64_certificate) {
        Some("a certificate in Base64, without a -----BEGIN line")
    } else {
        None
    }
}

fn is_base64_certificate(word: &str) -> bool {
    const PEM_LINE_CHARS: usize = 64;
    word.len() >= PEM_LINE_CHARS && BASE64_STARTS.iter().any(|start| word.starts_with(start))
}

fn decode(body: &str) -> Option<CertificateDer<'static>> {
    let unwrapped: String = body.split_whitespace().collect();
    let certificate = CertificateDer::from(BASE64_STANDARD.decode(unwrapped).ok()?);

    // This is the only parser in rustls that also accepts X.509 version 1.
    RootCertStore::empty().add(certificate.clone()).ok()?;
    Some(certificate)
}
