//! Versions of registers.

/// Converts a node's data version, which counts writes from 0, to a register version.
///
/// The data version becomes negative after 2³¹ writes. Read as unsigned, it increases until 2³².
pub(crate) fn from_data_version(version: i32) -> u64 {
    u64::from(version.cast_unsigned()) + 1
}

/// Converts a register version to a data version. Returns `None` if there is no equivalent.
///
/// The data version −1 is excluded, because the server treats −1 as "any version".
pub(crate) fn to_data_version(version: u64) -> Option<i32> {
    let data = u32::try_from(version.checked_sub(1)?).ok()?.cast_signed();
    (data != -1).then_some(data)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_read_back_and_rise() {
        assert_eq!(from_data_version(0), 1);
        assert!(from_data_version(i32::MIN) > from_data_version(i32::MAX));
        for version in [0, 1, i32::MAX, i32::MIN, -2] {
            assert_eq!(to_data_version(from_data_version(version)), Some(version));
        }
        for none in [0, from_data_version(-1), u64::MAX] {
            assert_eq!(to_data_version(none), None);
        }
    }
}
