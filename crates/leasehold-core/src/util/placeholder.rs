//! Recognises text that a shell or a template engine was meant to replace.

/// Returns the characters that start the first placeholder in `text`: the `$` of `$(`, `${` or
/// `$NAME`, a backtick, or `{{`.
pub fn find_placeholder(text: &str) -> Option<&'static str> {
    let follows_dollar = |next: char| next.is_ascii_alphabetic() || matches!(next, '_' | '(' | '{');

    text.char_indices().find_map(|(at, character)| {
        let rest = &text[at + character.len_utf8()..];
        match character {
            '$' if rest.starts_with(follows_dollar) => Some("$"),
            '{' if rest.starts_with('{') => Some("{{"),
            '`' => Some("`"),
            _ => None,
        }
    })
}

/// Returns `true` if `text` has a `%` that doesn't start a percent-encoded byte, as in systemd's
/// `%i`, `date`'s `%F` or `%STAGE%` on Windows.
pub fn has_stray_percent(text: &str) -> bool {
    let starts_with_byte = |rest: &str| rest.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    !text.split('%').skip(1).all(starts_with_byte)
}
