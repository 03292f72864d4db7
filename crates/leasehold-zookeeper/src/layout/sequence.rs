//! The number that the server appends to the name of a sequential node.

/// Formats a sequence number as the server does: ten characters including the sign, or eleven for
/// numbers below -999,999,999.
pub(super) fn format(sequence: i32) -> String {
    format!("{sequence:010}")
}

/// Parses a sequence number, accepting only what [`format()`] produces.
pub(super) fn parse(text: &str) -> Option<i32> {
    let sequence = text.parse::<i32>().ok()?;
    let digits = text.trim_prefix('-');

    // This runs for every contender in every listing, so avoid formatting the number just to
    // compare it.
    let has_only_digits = digits.bytes().all(|byte| byte.is_ascii_digit());
    let has_right_length = text.len() == 10 || (text.len() == 11 && sequence <= -1_000_000_000);
    let has_right_sign = text.starts_with('-') == (sequence < 0);

    if has_only_digits && has_right_length && has_right_sign { Some(sequence) } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sequence_numbers_round_trip_and_malformed_ones_are_rejected() {
        for (sequence, expected) in [
            (0, "0000000000"),
            (i32::MAX, "2147483647"),
            (-1, "-000000001"),
            (-999_999_999, "-999999999"),
            (-1_000_000_000, "-1000000000"),
            (i32::MIN, "-2147483648"),
        ] {
            assert_eq!((format(sequence).as_str(), parse(expected)), (expected, Some(sequence)));
        }

        for other in
            ["", "7", "000000007", "00000000007", "+000000007", "-000000000", "2147483648", "-2147483649"]
        {
            assert_eq!(parse(other), None, "{other}");
        }
    }
}
