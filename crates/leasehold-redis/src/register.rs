//! The stored form of a register: a hash with a version and a value.

use leasehold_core::backend::{BackendError, BackendErrorKind, VersionedValue};

use crate::queue::codec;

/// Parses the fields of the register at `key`.
pub(crate) fn parse(
    what: &str,
    key: &str,
    version: Option<Vec<u8>>,
    value: Option<Vec<u8>>,
) -> Result<Option<VersionedValue>, BackendError> {
    let (digits, value) = match (version, value) {
        (Some(digits), Some(value)) => (digits, value),
        (None, None) => return Ok(None),
        _ => return Err(foreign_key_error(what, key)),
    };

    match codec::parse_number(&digits) {
        // The scripts compare versions as strings, so another spelling would never match.
        Some(version) if codec::encode_version(version).as_bytes() == digits => {
            Ok(Some(VersionedValue { value: value.into(), version }))
        }
        _ => Err(foreign_key_error(what, key)),
    }
}

fn foreign_key_error(what: &str, key: &str) -> BackendError {
    let message = format!("{what}: {key} is not a register created by leasehold");
    let kind = BackendErrorKind::Corrupt;
    BackendError::new(kind, message).with_remedy(kind, "delete this key with redis-cli")
}
